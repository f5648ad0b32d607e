#include "certificate.h"
#include "member.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>

static const char usage[] =
    "umbel-client --server https://HOST:PORT --server-name NAME --tls FOLDER --data FILE --out FILE\n"
    "             [--state FOLDER] [--jobs N|all]\n"
    "             [--pause MILLISECONDS] [--power FOLDER] [--metered FILE] [--busy LOAD]\n";

struct options {
    const char *server, *name, *tls, *data, *out, *pause, *power, *metered, *busy, *state, *jobs;
};

static bool read_options(int count, char **words, struct options *options) {
    const struct {
        const char *name;
        const char **value;
    } known[] = {
        {"--server", &options->server}, {"--server-name", &options->name}, {"--tls", &options->tls},
        {"--data", &options->data},     {"--out", &options->out},          {"--pause", &options->pause},
        {"--power", &options->power},   {"--metered", &options->metered},  {"--busy", &options->busy},
        {"--state", &options->state},   {"--jobs", &options->jobs},
    };
    for (int i = 1; i < count; i += 2) {
        size_t k = 0;
        while (k < sizeof known / sizeof *known && strcmp(words[i], known[k].name) != 0) {
            k++;
        }
        if (k == sizeof known / sizeof *known || i + 1 == count) {
            return false;
        }
        *known[k].value = words[i + 1];
    }
    return options->server && options->name && options->tls && options->data && options->out &&
           strncmp(options->server, "https://", 8) == 0;
}

/* Returns NULL, or what is wrong with --jobs. */
static const char *read_job_limit(const struct options *options, bool in_pool, struct member *member) {
    char *rest = NULL;
    const long number = strtol(options->jobs, &rest, 10);
    const bool all = strcmp(options->jobs, "all") == 0;
    if (!all && (*rest != 0 || number < 1 || number > MOST_JOBS)) {
        return "has to be a number from 1 to 4096, or all";
    }
    if (!in_pool) {
        return "is only for a device of a pool; set --tls to the folder with a pool's key";
    }
    member->job_limit = all ? MOST_JOBS : (size_t)number;
    member->all_jobs = all;
    return options->state == NULL ? "needs --state, where the device counts its jobs" : NULL;
}

/* Prints the fault, if there is one. */
static bool is_right(const char *subject, const char *fault) {
    if (fault != NULL) {
        fprintf(stderr, "%s: %s\n", subject, fault);
    }
    return fault == NULL;
}

int main(int count, char **words) {
    static struct member member; /* everything that this client ever needs of its own */
    struct options options = {.pause = "0", .power = "/sys/class/power_supply", .busy = "0"};
    char files[3][URL];
    if (!read_options(count, words, &options)) {
        fputs(usage, stderr);
        return MISCONFIGURED;
    }
    const char *const names[] = {"tls.crt", "tls.key", "ca.crt"};
    for (int i = 0; i < 3; i++) {
        snprintf(files[i], URL, "%s/%s", options.tls, names[i]);
    }
    const bool in_pool = is_pool_certificate(files[0]);
    /* A pool's device waits for its data, and reloads it for each session. A pipe can be read only once. */
    struct stat data;
    const bool reloads = in_pool && (stat(options.data, &data) != 0 || S_ISREG(data.st_mode));
    if ((options.jobs != NULL && !is_right("--jobs", read_job_limit(&options, in_pool, &member))) ||
        (!reloads && !is_right(options.data, read_data(options.data, &member.data))) ||
        (options.state != NULL && !is_right(options.state, state_open(&member.state, options.state)))) {
        return MISCONFIGURED;
    }
    const struct credentials credentials = {files[0], files[1], files[2]};
    member.device = (struct device){options.power, options.metered, strtod(options.busy, NULL)};
    member.certificate = files[0];
    member.data_file = reloads ? options.data : NULL;
    member.out = options.out;
    member.pause = (int)strtol(options.pause, NULL, 10);
    curl_global_init(CURL_GLOBAL_DEFAULT);
    if (!http_open(&member.http, options.server + strlen("https://"), options.name, &credentials)) {
        fputs("libcurl cannot begin\n", stderr);
        return MISCONFIGURED;
    }
    const int status = take_part(&member);
    http_close(&member.http);
    curl_global_cleanup();
    return status;
}
