// Operates fencelock in C for the benchmark. `driver.py` describes the requests.
//
// usage: driver URL

#include <err.h>
#include <fencelock.h>
#include <stdio.h>
#include <string.h>
#include <time.h>

enum { TTL_MS = 30000, PERMITS = 5, MAX_NAMES = 2000, NAME_SIZE = 160 };

static fencelock_client *client;
static fencelock_error *error;
// The prepared case.
static fencelock_lock_options *options;
static fencelock_lock *lock;
static char texts[MAX_NAMES][NAME_SIZE];
static const char *names[MAX_NAMES];
static size_t size;

static void check(fencelock_code code) {
    if (code != FENCELOCK_OK) errx(1, "%s", fencelock_error_message(error));
}

static fencelock_lease *acquire(fencelock_lock *wanted) {
    fencelock_lease *lease;
    check(fencelock_acquire(wanted, FENCELOCK_DEFAULT_TIMEOUT, &lease, &error));
    return lease;
}

static void release(fencelock_lease *lease) {
    check(fencelock_release(lease, &error));
    fencelock_lease_free(lease);
}

static void cycle(void) { release(acquire(lock)); }

static void fail_to_acquire(void) {
    fencelock_lease *lease;
    if (fencelock_try_acquire(lock, &lease, NULL) != FENCELOCK_TIMEOUT) errx(1, "the lock wasn't busy");
}

static void lock_all(void) {
    fencelock_lock *all;
    check(fencelock_lock_all_new(client, names, size, NULL, &all, &error));
    release(acquire(all));
    fencelock_lock_free(all);
}

static void tick(void) {
    static unsigned ticks;
    char name[2 * NAME_SIZE];
    fencelock_lock *once;
    fencelock_lease *lease;
    snprintf(name, sizeof name, "%s-%u", names[0], ticks++);
    check(fencelock_lock_new(client, name, options, &once, &error));
    check(fencelock_try_acquire(once, &lease, &error));
    release(lease);
    fencelock_lock_free(once);
}

static void detach(void) {
    fencelock_lease *first = acquire(lock), *second;
    const char *detached;
    check(fencelock_lease_detach(first, &detached, &error));
    check(fencelock_resume(client, detached, &second, &error));
    fencelock_lease_free(first);
    release(second);
}

static void inspect(void) {
    fencelock_info *info;
    check(fencelock_inspect(client, names[0], &info, &error));
    fencelock_info_free(info);
}

static void list(void) {
    fencelock_info_list *all;
    check(fencelock_list(client, &all, &error));
    if (fencelock_info_list_len(all) < size) errx(1, "names are missing");
    fencelock_info_list_free(all);
}

static const struct feature {
    const char *name;
    void (*run)(void);
} FEATURES[] = {
    {"lock", cycle}, {"try", fail_to_acquire}, {"reader", cycle},    {"permit", cycle}, {"all", lock_all},
    {"tick", tick},  {"detach", detach},       {"inspect", inspect}, {"list", list},
};

static const struct feature *prepare(const char *feature, const char *name) {
    if (size > MAX_NAMES) errx(1, "too many names");
    for (size_t index = 0; index < size; index++) {
        snprintf(texts[index], NAME_SIZE, "%s-%zu", name, index);
        names[index] = texts[index];
    }
    fencelock_lock_free(lock);
    fencelock_lock_options_free(options);
    options = fencelock_lock_options_new();
    if (!strcmp(feature, "reader")) fencelock_lock_options_set_shared(options, true);
    if (!strcmp(feature, "permit")) fencelock_lock_options_set_limit(options, PERMITS);
    if (!strcmp(feature, "tick")) fencelock_lock_options_set_min_hold_ms(options, TTL_MS);
    check(fencelock_lock_new(client, names[0], options, &lock, &error));
    for (size_t index = 0; index < sizeof FEATURES / sizeof *FEATURES; index++) {
        if (!strcmp(feature, FEATURES[index].name)) return &FEATURES[index];
    }
    errx(1, "unknown feature %s", feature);
}

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

int main(int count, char **arguments) {
    if (count < 2) errx(2, "usage: driver URL");
    check(fencelock_connect(arguments[1], &client, &error));
    const struct feature *prepared = NULL;
    char line[256], feature[16], name[128];
    for (int cycles; fgets(line, sizeof line, stdin); fflush(stdout)) {
        if (sscanf(line, "[\"prepare\", \"%15[^\"]\", \"%127[^\"]\", %zu", feature, name, &size) == 3) {
            prepared = prepare(feature, name);
            puts("null");
        } else if (prepared && sscanf(line, "[\"cycles\", %d", &cycles) == 1) {
            for (int number = 0; number < cycles; number++) {
                long start = now();
                prepared->run();
                printf("%c%ld", number ? ',' : '[', now() - start);
            }
            puts("]");
        } else {
            errx(1, "unknown request %s", line);
        }
    }
}
