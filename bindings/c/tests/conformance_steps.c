/* Executes the steps of one case. */
#include <errno.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "test_conformance.h"

/* Only a hang takes longer than this, even on a busy machine. */
enum { HANG_TIMEOUT_MS = 30000 };

/* An acquire in the background. */
struct wait {
    pthread_mutex_t mutex;
    pthread_cond_t changed;
    bool ended;
    fencelock_op *op;
    fencelock_code code;
    fencelock_lease *lease;
    fencelock_error *error;
};

/* The result of a step, as the library reports it. */
struct outcome {
    fencelock_code code;
    fencelock_error *error;
};

static const char *string_argument(const struct run *run, const char *key) {
    const char *text = json_string_value(json_object_get(run->step, key));
    if (text == NULL)
        fail_step(run, "no text %s", key);
    return text;
}

static bool has_argument(const struct run *run, const char *key) {
    return json_object_get(run->step, key) != NULL;
}

/* Returns an argument for the library, which takes times as whole numbers. */
static int64_t to_millis(const struct run *run, const json_t *value) {
    if (json_is_string(value) && strcmp(json_string_value(value), "max") == 0)
        return INT64_MAX;
    if (!json_is_integer(value))
        fail_step(run, "C cannot express this time");
    return json_integer_value(value);
}

static double number_argument(const struct run *run, const char *key) {
    const json_t *value = json_object_get(run->step, key);
    if (!json_is_number(value))
        fail_step(run, "no number %s", key);
    return json_number_value(value);
}

static struct entry *find(const struct run *run, enum kind kind, const char *key) {
    const char *name = string_argument(run, key);
    for (struct entry *entry = run->entries; entry != NULL; entry = entry->previous)
        if (entry->kind == kind && strcmp(entry->name, name) == 0)
            return entry;
    fail_step(run, "no object is named %s", name);
}

static void store(struct run *run, enum kind kind, const char *name, void *object) {
    struct entry *entry = malloc(sizeof *entry);
    *entry = (struct entry){kind, strdup(name), object, now_s(), run->entries};
    run->entries = entry;
}

static void store_lease(struct run *run, const char *name, fencelock_lease *lease) {
    store(run, LEASE, name, lease);
    json_object_set_new(run->tokens, name, json_integer((json_int_t)fencelock_lease_token(lease)));
}

static void check_expected_bool(const struct run *run, bool actual) {
    const json_t *expected = json_object_get(run->step, "expect");
    if (!json_is_boolean(expected))
        fail_step(run, "no true or false for expect");
    if (actual != json_is_true(expected))
        fail_step(run, "is %s", actual ? "true" : "false");
}

static void check_bounds(const struct run *run, double actual_ms) {
    if (actual_ms < number_argument(run, "at_least_ms") || actual_ms > number_argument(run, "at_most_ms"))
        fail_step(run, "is %.3f ms", actual_ms);
}

static char *optional_text(const struct run *, const json_t *object, const char *key) {
    const json_t *value = json_object_get(object, key);
    return value == NULL || json_is_null(value) ? NULL : copy_text(value);
}

/* ---- the steps: each sets the outcome, and checks the result of a success ---- */

static fencelock_client_options *client_options(const struct run *run) {
    fencelock_client_options *options = fencelock_client_options_new();
    const json_t *step = run->step, *value;
    if ((value = json_object_get(step, "connect_timeout_ms")) != NULL)
        fencelock_client_options_set_connect_timeout_ms(options, to_millis(run, value));
    if ((value = json_object_get(step, "request_timeout_ms")) != NULL)
        fencelock_client_options_set_request_timeout_ms(options, to_millis(run, value));
    static const struct {
        const char *key;
        void (*set)(fencelock_client_options *, const char *);
    } texts[] = {
        {"prefix", fencelock_client_options_set_prefix},
        {"collection", fencelock_client_options_set_collection},
        {"root", fencelock_client_options_set_root},
        {"node_layout", fencelock_client_options_set_node_layout},
    };
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++) {
        char *text = optional_text(run, step, texts[i].key);
        if (text != NULL)
            texts[i].set(options, text);
        free(text);
    }
    return options;
}

/* Returns the URL, with a query option and with user:password if the step has them. */
static char *build_url(const struct run *run) {
    if (has_argument(run, "url"))
        return optional_text(run, run->step, "url");
    char *query = optional_text(run, run->step, "query");
    char *credentials = optional_text(run, run->step, "credentials");
    const char *url = run->fixture->url, *separator = strstr(url, "://");
    size_t scheme = credentials && separator ? (size_t)(separator + 3 - url) : 0;
    size_t size = strlen(url) + (query ? strlen(query) : 0) + (credentials ? strlen(credentials) : 0) + 3;
    char *full = malloc(size);
    snprintf(full, size, "%.*s%s%s%s%s%s", (int)scheme, url, credentials ? credentials : "",
             credentials ? "@" : "", url + scheme, query ? (strchr(url, '?') ? "&" : "?") : "",
             query ? query : "");
    free(query), free(credentials);
    return full;
}

static void do_connect(struct run *run, struct outcome *outcome) {
    char *url = build_url(run);
    fencelock_client_options *options = client_options(run);
    fencelock_client *client;
    outcome->code = fencelock_connect_with(url, options, &client, &outcome->error);
    fencelock_client_options_free(options);
    free(url);
    if (outcome->code == FENCELOCK_OK)
        store(run, CLIENT, string_argument(run, "as"), client);
}

static void do_close(struct run *run, struct outcome *outcome) {
    outcome->code = fencelock_client_close(find(run, CLIENT, "client")->object, &outcome->error);
}

static void do_force_close(struct run *run, struct outcome *outcome) {
    fencelock_client *client = find(run, CLIENT, "client")->object;
    outcome->code = fencelock_client_force_close(client, &outcome->error);
}

static fencelock_lock_options *lock_options(const struct run *run) {
    fencelock_lock_options *options = fencelock_lock_options_new();
    const json_t *keys = json_object_get(run->step, "options");
    for (size_t i = 0; i < json_array_size(keys); i++) {
        const char *key = json_string_value(json_array_get(keys, i));
        const json_t *value = json_object_get(run->step, key);
        char *text = NULL;
        if (strcmp(key, "timeout_ms") == 0)
            fencelock_lock_options_set_timeout_ms(options, to_millis(run, value));
        else if (strcmp(key, "ttl_ms") == 0)
            fencelock_lock_options_set_ttl_ms(options, to_millis(run, value));
        else if (strcmp(key, "max_hold_ms") == 0)
            fencelock_lock_options_set_max_hold_ms(options, to_millis(run, value));
        else if (strcmp(key, "min_hold_ms") == 0)
            fencelock_lock_options_set_min_hold_ms(options, to_millis(run, value));
        else if (strcmp(key, "limit") == 0)
            fencelock_lock_options_set_limit(options, (uint32_t)json_integer_value(value));
        else if (strcmp(key, "shared") == 0)
            fencelock_lock_options_set_shared(options, json_is_true(value));
        else if (strcmp(key, "fair") == 0)
            fencelock_lock_options_set_fair(options, json_is_true(value));
        else if (strcmp(key, "renew") == 0)
            fencelock_lock_options_set_renew(options, json_is_true(value));
        else if (strcmp(key, "metadata") == 0)
            fencelock_lock_options_set_metadata(options, text = optional_text(run, run->step, key));
        else if (strcmp(key, "group") == 0)
            fencelock_lock_options_set_group(options, text = optional_text(run, run->step, key));
        else
            fail_step(run, "unknown option %s", key);
        free(text);
    }
    return options;
}

static void do_lock(struct run *run, struct outcome *outcome) {
    fencelock_lock_options *options = lock_options(run);
    char *name = copy_text(json_object_get(run->step, "name"));
    fencelock_lock *lock;
    outcome->code =
        fencelock_lock_new(find(run, CLIENT, "client")->object, name, options, &lock, &outcome->error);
    free(name);
    fencelock_lock_options_free(options);
    if (outcome->code == FENCELOCK_OK)
        store(run, LOCK, string_argument(run, "as"), lock);
}

static void do_lock_all(struct run *run, struct outcome *outcome) {
    const json_t *list = json_object_get(run->step, "names");
    size_t number = json_array_size(list);
    const char **names = calloc(number + 1, sizeof *names);
    for (size_t i = 0; i < number; i++)
        names[i] = json_string_value(json_array_get(list, i));
    fencelock_lock_options *options = lock_options(run);
    fencelock_lock *lock;
    outcome->code = fencelock_lock_all_new(find(run, CLIENT, "client")->object, names, number, options, &lock,
                                           &outcome->error);
    fencelock_lock_options_free(options);
    free(names);
    if (outcome->code == FENCELOCK_OK)
        store(run, LOCK, string_argument(run, "as"), lock);
}

static int64_t timeout_argument(const struct run *run) {
    const json_t *value = json_object_get(run->step, "timeout_ms");
    return value != NULL ? to_millis(run, value) : FENCELOCK_DEFAULT_TIMEOUT;
}

static void do_acquire(struct run *run, struct outcome *outcome) {
    fencelock_lease *lease;
    outcome->code =
        fencelock_acquire(find(run, LOCK, "lock")->object, timeout_argument(run), &lease, &outcome->error);
    if (outcome->code == FENCELOCK_OK)
        store_lease(run, string_argument(run, "as"), lease);
}

static void do_try_acquire(struct run *run, struct outcome *outcome) {
    fencelock_lease *lease;
    outcome->code = fencelock_try_acquire(find(run, LOCK, "lock")->object, &lease, &outcome->error);
    if (outcome->code == FENCELOCK_OK)
        store_lease(run, string_argument(run, "as"), lease);
    /* In C, a lock that was not acquired is a failure. */
    bool is_acquired = outcome->code == FENCELOCK_OK;
    if (!has_argument(run, "error") && (is_acquired || outcome->code == FENCELOCK_TIMEOUT)) {
        check_expected_bool(run, is_acquired);
        fencelock_error_free(outcome->error);
        *outcome = (struct outcome){FENCELOCK_OK, NULL};
    }
}

static void on_acquired(fencelock_code code, fencelock_lease *lease, fencelock_error *error, void *data) {
    struct wait *wait = data;
    pthread_mutex_lock(&wait->mutex);
    wait->code = code, wait->lease = lease, wait->error = error, wait->ended = true;
    pthread_cond_broadcast(&wait->changed);
    pthread_mutex_unlock(&wait->mutex);
}

static void wait_for_end(const struct run *run, struct wait *wait) {
    struct timespec end;
    clock_gettime(CLOCK_REALTIME, &end);
    end.tv_sec += HANG_TIMEOUT_MS / 1000;
    pthread_mutex_lock(&wait->mutex);
    while (!wait->ended)
        if (pthread_cond_timedwait(&wait->changed, &wait->mutex, &end) == ETIMEDOUT)
            fail_step(run, "no end after %d ms", HANG_TIMEOUT_MS);
    pthread_mutex_unlock(&wait->mutex);
}

static void do_start_acquire(struct run *run, struct outcome *outcome) {
    struct wait *wait = calloc(1, sizeof *wait);
    pthread_mutex_init(&wait->mutex, NULL);
    pthread_cond_init(&wait->changed, NULL);
    outcome->code = fencelock_acquire_async(find(run, LOCK, "lock")->object, timeout_argument(run),
                                            on_acquired, wait, &wait->op, &outcome->error);
    if (outcome->code == FENCELOCK_OK)
        store(run, WAIT, string_argument(run, "as"), wait);
    else
        free(wait);
}

static void do_await_acquire(struct run *run, struct outcome *outcome) {
    struct wait *wait = find(run, WAIT, "lease")->object;
    wait_for_end(run, wait);
    *outcome = (struct outcome){wait->code, wait->error};
    wait->error = NULL;
    if (wait->lease != NULL)
        store_lease(run, string_argument(run, "lease"), wait->lease);
    wait->lease = NULL;
}

static void do_cancel_acquire(struct run *run, struct outcome *outcome) {
    struct wait *wait = find(run, WAIT, "lease")->object;
    outcome->code = fencelock_op_cancel(wait->op);
    wait_for_end(run, wait);
    fencelock_lease_free(wait->lease);
    wait->lease = NULL;
}

static void do_release(struct run *run, struct outcome *outcome) {
    outcome->code = fencelock_release(find(run, LEASE, "lease")->object, &outcome->error);
}

static void do_drop(struct run *run, struct outcome *) {
    fencelock_lease_free(find(run, LEASE, "lease")->object);
}

static void do_renew(struct run *run, struct outcome *outcome) {
    outcome->code = fencelock_lease_renew(find(run, LEASE, "lease")->object, &outcome->error);
}

static void do_detach(struct run *run, struct outcome *outcome) {
    const char *detached;
    outcome->code = fencelock_lease_detach(find(run, LEASE, "lease")->object, &detached, &outcome->error);
    if (outcome->code == FENCELOCK_OK)
        store(run, DETACHED, string_argument(run, "as"), strdup(detached));
}

static void do_resume(struct run *run, struct outcome *outcome) {
    const char *detached =
        has_argument(run, "text") ? string_argument(run, "text") : find(run, DETACHED, "detached")->object;
    fencelock_lease *lease;
    outcome->code = fencelock_resume(find(run, CLIENT, "client")->object, detached, &lease, &outcome->error);
    if (outcome->code == FENCELOCK_OK)
        store_lease(run, string_argument(run, "as"), lease);
}

static void do_check(struct run *run, struct outcome *outcome) {
    outcome->code = fencelock_lease_check(find(run, LEASE, "lease")->object, &outcome->error);
}

static void do_held(struct run *run, struct outcome *) {
    check_expected_bool(run, fencelock_lease_is_held(find(run, LEASE, "lease")->object));
}

static void do_is_lost(struct run *run, struct outcome *) {
    check_expected_bool(run, fencelock_lease_is_lost(find(run, LEASE, "lease")->object));
}

static void do_wait_lost(struct run *run, struct outcome *outcome) {
    const json_t *within = json_object_get(run->step, "within_ms");
    bool lost = false;
    outcome->code =
        fencelock_lease_wait_lost(find(run, LEASE, "lease")->object,
                                  within ? to_millis(run, within) : HANG_TIMEOUT_MS, &lost, &outcome->error);
    if (outcome->code == FENCELOCK_OK)
        check_expected_bool(run, lost);
}

static void do_remaining(struct run *run, struct outcome *) {
    check_bounds(run, (double)fencelock_lease_remaining_ms(find(run, LEASE, "lease")->object));
}

static void do_token(struct run *run, struct outcome *) {
    json_int_t token = json_integer_value(json_object_get(run->tokens, string_argument(run, "lease")));
    size_t index;
    json_t *other;
    if (json_array_size(json_object_get(run->step, "greater_than")) == 0)
        fail_step(run, "no leases to compare with");
    json_array_foreach(json_object_get(run->step, "greater_than"), index, other) {
        json_t *other_token = json_object_get(run->tokens, json_string_value(other));
        if (other_token == NULL || token <= json_integer_value(other_token))
            fail_step(run, "token %lld is not greater than that of %s", (long long)token,
                      json_string_value(other));
    }
}

static void do_tokens(struct run *run, struct outcome *) {
    const fencelock_lease *lease = find(run, LEASE, "lease")->object;
    size_t index;
    json_t *name;
    json_array_foreach(json_object_get(run->step, "names"), index, name) {
        uint64_t token = fencelock_lease_token_of(lease, json_string_value(name));
        if (token == 0 || (index == 0 && token != fencelock_lease_token(lease)))
            fail_step(run, "%s has the token %llu", json_string_value(name), (unsigned long long)token);
    }
    if (fencelock_lease_token_of(lease, "another") != 0)
        fail_step(run, "another name has a token");
}

static fencelock_info *inspect(struct run *run, struct outcome *outcome) {
    char *name = copy_text(json_object_get(run->step, "name"));
    fencelock_info *info;
    outcome->code = fencelock_inspect(find(run, CLIENT, "client")->object, name, &info, &outcome->error);
    if (outcome->code == FENCELOCK_OK && strcmp(fencelock_info_name(info), name) != 0)
        fail_step(run, "the info has the name %s", fencelock_info_name(info));
    free(name);
    return info;
}

static void do_inspect(struct run *run, struct outcome *outcome) {
    fencelock_info *info = inspect(run, outcome);
    char why[512];
    if (outcome->code == FENCELOCK_OK &&
        !info_matches(json_object_get(run->step, "shows"), info, run->tokens, why, sizeof why))
        fail_step(run, "%s", why);
    fencelock_info_free(info);
}

static void do_wait_until(struct run *run, struct outcome *outcome) {
    double end = now_s() + HANG_TIMEOUT_MS / 1000.0 * 2 / 3;
    for (;;) {
        fencelock_info *info = inspect(run, outcome);
        if (outcome->code != FENCELOCK_OK)
            return;
        char why[512];
        bool matches = info_matches(json_object_get(run->step, "shows"), info, run->tokens, why, sizeof why);
        fencelock_info_free(info);
        if (matches)
            return;
        if (now_s() > end)
            fail_step(run, "timed out: %s", why);
        sleep_ms(5);
    }
}

static int compare_strings(const void *one, const void *other) {
    return strcmp(*(char *const *)one, *(char *const *)other);
}

static void do_list(struct run *run, struct outcome *outcome) {
    fencelock_info_list *list;
    outcome->code = fencelock_list(find(run, CLIENT, "client")->object, &list, &outcome->error);
    if (outcome->code != FENCELOCK_OK || has_argument(run, "error"))
        return;
    size_t number = fencelock_info_list_len(list);
    const json_t *names = json_object_get(run->step, "names");
    if (!json_is_array(names) || json_array_size(names) != number)
        fail_step(run, "the list has %zu names", number);
    char **actual = calloc(number + 1, sizeof *actual);
    for (size_t i = 0; i < number; i++) {
        fencelock_info *info = fencelock_info_list_get(list, i);
        actual[i] = strdup(fencelock_info_name(info));
        fencelock_info_free(info);
    }
    qsort(actual, number, sizeof *actual, compare_strings);
    for (size_t i = 0; i < number; i++) {
        char *expected = copy_text(json_array_get(names, i));
        if (strcmp(actual[i], expected) != 0)
            fail_step(run, "name %zu of the list is %s", i, actual[i]);
        free(expected), free(actual[i]);
    }
    free(actual);
    fencelock_info_list_free(list);
}

static void do_force_release(struct run *run, struct outcome *outcome) {
    char *name = copy_text(json_object_get(run->step, "name"));
    fencelock_client *client = find(run, CLIENT, "client")->object;
    json_t *token = json_object_get(run->step, "token");
    bool ended;
    if (token == NULL) {
        outcome->code = fencelock_force_release(client, name, &ended, &outcome->error);
    } else {
        if (json_is_string(token))
            token = json_object_get(run->tokens, json_string_value(token));
        uint64_t number = (uint64_t)json_integer_value(token);
        outcome->code = fencelock_force_release_lease(client, name, number, &ended, &outcome->error);
    }
    free(name);
    if (outcome->code == FENCELOCK_OK && !has_argument(run, "error"))
        check_expected_bool(run, ended);
}

static void do_sleep(struct run *run, struct outcome *) {
    sleep_ms((long)to_millis(run, json_object_get(run->step, "ms")));
}

static void do_stopwatch(struct run *run, struct outcome *) {
    store(run, STOPWATCH, string_argument(run, "as"), NULL);
}

static void do_elapsed(struct run *run, struct outcome *) {
    check_bounds(run, (now_s() - find(run, STOPWATCH, "since")->started) * 1000);
}

static void do_redis(struct run *run, struct outcome *) {
    const json_t *list = json_object_get(run->step, "arguments");
    size_t number = json_array_size(list);
    const char **arguments = calloc(number + 1, sizeof *arguments);
    for (size_t i = 0; i < number; i++)
        arguments[i] = json_string_value(json_array_get(list, i));
    char *name = copy_text(json_object_get(run->step, "name"));
    redis_command(run->fixture, string_argument(run, "command"), name, arguments, number);
    free(name), free(arguments);
}

static const struct step {
    const char *name;
    void (*run)(struct run *, struct outcome *);
} STEPS[] = {
    {"connect", do_connect},
    {"close", do_close},
    {"force_close", do_force_close},
    {"lock", do_lock},
    {"lock_all", do_lock_all},
    {"acquire", do_acquire},
    {"try_acquire", do_try_acquire},
    {"start_acquire", do_start_acquire},
    {"await_acquire", do_await_acquire},
    {"cancel_acquire", do_cancel_acquire},
    {"release", do_release},
    {"drop", do_drop},
    {"renew", do_renew},
    {"detach", do_detach},
    {"resume", do_resume},
    {"check", do_check},
    {"held", do_held},
    {"is_lost", do_is_lost},
    {"wait_lost", do_wait_lost},
    {"remaining", do_remaining},
    {"token", do_token},
    {"tokens", do_tokens},
    {"inspect", do_inspect},
    {"wait_until", do_wait_until},
    {"list", do_list},
    {"force_release", do_force_release},
    {"sleep", do_sleep},
    {"stopwatch", do_stopwatch},
    {"elapsed", do_elapsed},
    {"redis", do_redis},
};

static void check_error(const struct run *run, const struct outcome *outcome) {
    const char *expected = string_argument(run, "error"), *actual = fencelock_code_name(outcome->code);
    const char *message = fencelock_error_message(outcome->error);
    const char *cause = fencelock_error_cause(outcome->error);
    if (strcmp(expected, actual) != 0)
        fail_step(run, "the error is %s (%s)", actual, message);
    size_t index;
    json_t *part;
    json_array_foreach(json_object_get(run->step, "says"), index, part) {
        char *text = copy_text(part);
        if (strstr(message, text) == NULL)
            fail_step(run, "the message does not say %s: %s", text, message);
        free(text);
    }
    json_array_foreach(json_object_get(run->step, "hides"), index, part) {
        char *text = copy_text(part);
        if (strstr(message, text) != NULL || (cause != NULL && strstr(cause, text) != NULL))
            fail_step(run, "the message shows %.40s: %s", text, message);
        free(text);
    }
}

static void run_step(struct run *run) {
    const char *name = string_argument(run, "do");
    const struct step *step = NULL;
    for (size_t i = 0; i < sizeof STEPS / sizeof *STEPS; i++)
        if (strcmp(STEPS[i].name, name) == 0)
            step = &STEPS[i];
    if (step == NULL)
        fail_step(run, "unknown step");
    struct outcome outcome = {FENCELOCK_OK, NULL};
    step->run(run, &outcome);
    if (has_argument(run, "error"))
        check_error(run, &outcome);
    else if (outcome.code != FENCELOCK_OK)
        fail_step(run, "%s: %s", fencelock_code_name(outcome.code), fencelock_error_message(outcome.error));
    fencelock_error_free(outcome.error);
}

/* Frees everything. It closes the clients first, so that all waits end. */
static void clean_up(struct run *run) {
    for (struct entry *entry = run->entries; entry != NULL; entry = entry->previous)
        if (entry->kind == CLIENT) {
            fencelock_client_force_close(entry->object, NULL);
            fencelock_client_free(entry->object);
        }
    while (run->entries != NULL) {
        struct entry *entry = run->entries;
        if (entry->kind == LOCK)
            fencelock_lock_free(entry->object);
        if (entry->kind == LEASE)
            fencelock_lease_free(entry->object);
        if (entry->kind == DETACHED)
            free(entry->object);
        if (entry->kind == WAIT) {
            struct wait *wait = entry->object;
            wait_for_end(run, wait);
            fencelock_lease_free(wait->lease);
            fencelock_error_free(wait->error);
            fencelock_op_free(wait->op);
            free(wait);
        }
        run->entries = entry->previous;
        free(entry->name), free(entry);
    }
    json_decref(run->tokens);
}

void run_steps(const struct fixture *fixture, const json_t *steps) {
    struct run run = {.fixture = fixture, .tokens = json_object()};
    size_t index;
    json_t *step;
    json_array_foreach(steps, index, step) {
        run.step = step;
        run.number = index + 1;
        run_step(&run);
    }
    clean_up(&run);
}
