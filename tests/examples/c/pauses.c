/* Prints a device's first 100 pauses between failed sessions, in milliseconds. */
#include "waiting.c"

int main(void) {
    int longest = FIRST_PAUSE;
    for (int i = 0; i < 100; i++) {
        printf("%d\n", next_absence(&longest));
    }
    return 0;
}
