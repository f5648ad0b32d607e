/* Takes the place of the system's function: the load is 2 while the file $BUSY_FILE is there, and else 1. */
#include <stdlib.h>
#include <unistd.h>

int getloadavg(double loads[], int count) {
    for (int i = 0; i < count; i++) {
        loads[i] = access(getenv("BUSY_FILE"), F_OK) == 0 ? 2 : 1;
    }
    return count;
}
