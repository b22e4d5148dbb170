/* Invalid arguments: they cause errors, and never a crash. */
#include <dlfcn.h>
#include <jansson.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "support.h"

static const struct {
    fencelock_code code;
    const char *name;
} KINDS[] = {
    {FENCELOCK_TIMEOUT, "TIMEOUT"},         {FENCELOCK_LOST, "LOST"},
    {FENCELOCK_CANCELLED, "CANCELLED"},     {FENCELOCK_CLOSED, "CLOSED"},
    {FENCELOCK_FORKED, "FORKED"},           {FENCELOCK_INVALID_ARGUMENT, "INVALID_ARGUMENT"},
    {FENCELOCK_UNSUPPORTED, "UNSUPPORTED"}, {FENCELOCK_UNAVAILABLE, "UNAVAILABLE"},
    {FENCELOCK_AUTH_FAILED, "AUTH_FAILED"}, {FENCELOCK_CONFLICT, "CONFLICT"},
    {FENCELOCK_INTERNAL, "INTERNAL"},       {FENCELOCK_UNFENCED, "UNFENCED"},
};

/* Each kind of error in the core has its own code and name in C. */
static void every_kind_has_a_code(const void *) {
    size_t number = sizeof KINDS / sizeof *KINDS;
    for (size_t i = 0; i < number; i++) {
        fencelock_error *err;
        CHECK_EQ(fencelock_kind_for_test(i, &err), KINDS[i].code);
        CHECK_EQ(KINDS[i].code, i + 1);
        CHECK_EQ(fencelock_error_code(err), KINDS[i].code);
        CHECK_STR_EQ(fencelock_code_name(KINDS[i].code), KINDS[i].name);
        CHECK_STR_EQ(fencelock_error_message(err), KINDS[i].name);
        CHECK(fencelock_error_cause(err) == NULL);
        fencelock_error_free(err);
    }
    CHECK_EQ(fencelock_kind_for_test(number, NULL), -1);
    CHECK_STR_EQ(fencelock_code_name(FENCELOCK_OK), "OK");
    CHECK_STR_EQ(fencelock_code_name(13), "UNKNOWN");
    CHECK_STR_EQ(fencelock_code_name(-1), "UNKNOWN");
    CHECK_STR_EQ(fencelock_version(), FENCELOCK_VERSION);
}

static void null_is_an_error(const void *) {
    const fencelock_code invalid = FENCELOCK_INVALID_ARGUMENT;
    fencelock_client *client = must_connect("memory:");
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lock *created = lock;
    fencelock_lease *lease;
    fencelock_info *info;
    fencelock_info_list *list;

    CHECK_CODE(fencelock_connect("memory:", NULL, &err), invalid);
    CHECK_CODE(fencelock_lock_new(NULL, "a", NULL, &created, &err), invalid);
    CHECK(created == NULL);
    CHECK_CODE(fencelock_lock_new(client, NULL, NULL, &created, &err), invalid);
    CHECK_CODE(fencelock_lock_new(client, "a", NULL, NULL, &err), invalid);
    CHECK_CODE(fencelock_acquire(NULL, -1, &lease, &err), invalid);
    CHECK(lease == NULL);
    CHECK_CODE(fencelock_acquire(lock, -1, NULL, &err), invalid);
    CHECK_CODE(fencelock_try_acquire(NULL, &lease, &err), invalid);
    CHECK_CODE(fencelock_try_acquire(lock, NULL, &err), invalid);
    CHECK_CODE(fencelock_acquire_async(NULL, -1, NULL, NULL, NULL, &err), invalid);
    CHECK_EQ(fencelock_op_cancel(NULL), invalid);
    CHECK_CODE(fencelock_release(NULL, &err), invalid);
    CHECK_CODE(fencelock_lease_renew(NULL, &err), invalid);
    CHECK_CODE(fencelock_lease_check(NULL, &err), invalid);
    CHECK_CODE(fencelock_lease_wait_lost(NULL, 0, NULL, &err), invalid);
    CHECK_CODE(fencelock_inspect(NULL, "a", &info, &err), invalid);
    CHECK_CODE(fencelock_inspect(client, NULL, &info, &err), invalid);
    CHECK_CODE(fencelock_inspect(client, "a", NULL, &err), invalid);
    CHECK_CODE(fencelock_list(NULL, &list, &err), invalid);
    CHECK_CODE(fencelock_list(client, NULL, &err), invalid);
    CHECK_CODE(fencelock_force_release(NULL, "a", NULL, &err), invalid);
    CHECK_CODE(fencelock_force_release(client, NULL, NULL, &err), invalid);
    CHECK_CODE(fencelock_force_release_lease(NULL, "a", 1, NULL, &err), invalid);
    CHECK_CODE(fencelock_force_release_lease(client, NULL, 1, NULL, &err), invalid);
    CHECK_CODE(fencelock_client_close(NULL, &err), invalid);
    CHECK_EQ(fencelock_lease_lost_fd(NULL), -1);

    CHECK_EQ(fencelock_lease_token(NULL), 0);
    CHECK_EQ(fencelock_lease_remaining_ms(NULL), 0);
    CHECK(!fencelock_lease_is_held(NULL) && !fencelock_lease_is_lost(NULL));
    CHECK(fencelock_lease_name(NULL) == NULL && fencelock_lease_owner(NULL) == NULL);
    CHECK(fencelock_lock_name(NULL) == NULL && fencelock_client_is_closed(NULL));
    CHECK(fencelock_info_name(NULL) == NULL && fencelock_info_token(NULL) == 0);
    CHECK_EQ(fencelock_info_held_ms(NULL), -1);
    CHECK_EQ(fencelock_info_list_len(NULL), 0);
    CHECK(fencelock_info_list_get(NULL, 0) == NULL);
    CHECK_EQ(fencelock_error_code(NULL), FENCELOCK_OK);
    CHECK_STR_EQ(fencelock_error_message(NULL), "");
    CHECK(fencelock_error_cause(NULL) == NULL);
    fencelock_client_options_set_prefix(NULL, "a");
    fencelock_lock_options_set_ttl_ms(NULL, 1);
    fencelock_client_options_free(NULL);
    fencelock_lock_options_free(NULL);
    fencelock_op_free(NULL);
    fencelock_lease_free(NULL);
    fencelock_lock_free(NULL);
    fencelock_client_free(NULL);
    fencelock_info_free(NULL);
    fencelock_info_list_free(NULL);
    fencelock_error_free(NULL);
    fencelock_set_log(NULL, NULL);

    /* The caller may pass NULL for the error. */
    CHECK_EQ(fencelock_lock_new(client, "", NULL, &created, NULL), invalid);
    CHECK_EQ(fencelock_release(NULL, NULL), invalid);
    CHECK_EQ(fencelock_open_count_for_test(), 2);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void never_called(fencelock_code, fencelock_lease *, fencelock_error *, void *) {
    FAIL("called");
}

static void freed_objects_are_errors(const void *) {
    const fencelock_code invalid = FENCELOCK_INVALID_ARGUMENT;
    fencelock_client *client = must_connect("memory:");
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock), *none;
    fencelock_info *info;
    CHECK_OK(fencelock_inspect(client, "a", &info, &err));
    fencelock_info_list *list;
    CHECK_OK(fencelock_list(client, &list, &err));
    CHECK_EQ(fencelock_info_list_len(list), 1);
    CHECK(fencelock_info_list_get(list, 1) == NULL);
    fencelock_info *listed = fencelock_info_list_get(list, 0);
    fencelock_info_list_free(list);
    CHECK_STR_EQ(fencelock_info_name(listed), "a");
    fencelock_info_free(listed);
    fencelock_lock_options *options = fencelock_lock_options_new();

    for (int round = 0; round < 3; round++) {
        fencelock_lease_free(lease);
        fencelock_lock_free(lock);
        fencelock_info_free(info);
        fencelock_info_list_free(list);
        fencelock_lock_options_free(options);
        CHECK_CODE(fencelock_release(lease, &err), invalid);
        CHECK_CODE(fencelock_lease_check(lease, &err), invalid);
        CHECK_CODE(fencelock_lease_renew(lease, &err), invalid);
        CHECK(!fencelock_lease_is_held(lease) && fencelock_lease_token(lease) == 0);
        CHECK_CODE(fencelock_acquire(lock, 0, &none, &err), invalid);
        CHECK_CODE(fencelock_acquire_async(lock, 0, never_called, NULL, NULL, &err), invalid);
        CHECK(fencelock_info_owner(info) == NULL && fencelock_info_queue_len(info) == 0);
        fencelock_lock *next;
        CHECK_CODE(fencelock_lock_new(client, "a", options, &next, &err), invalid);
    }
    /* A new object in the slot of an old one is not mistaken for the old one. */
    lock = new_lock(client, "a");
    fencelock_lease *other = must_acquire(lock);
    CHECK_CODE(fencelock_release(lease, &err), invalid);
    fencelock_lease_free(lease);
    CHECK(fencelock_lease_is_held(other));
    CHECK_OK(fencelock_release(other, &err));
    fencelock_lease_free(other);
    fencelock_lock_free(lock);

    fencelock_error *err;
    CHECK_EQ(fencelock_acquire(lock, 0, &none, &err), invalid);
    CHECK(strstr(fencelock_error_message(err), "invalid lock handle: it was freed") != NULL);
    fencelock_error_free(err);
    fencelock_error_free(err);
    CHECK_EQ(fencelock_error_code(err), invalid);
    CHECK_STR_EQ(fencelock_error_message(err), "");

    fencelock_client_free(client);
    fencelock_client_free(client);
    CHECK_CODE(fencelock_client_close(client, &err), invalid);
}

static void objects_of_another_type_are_errors(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock), *none;
    CHECK_CODE(fencelock_release((fencelock_lease *)(void *)lock, &err), FENCELOCK_INVALID_ARGUMENT);
    CHECK_CODE(fencelock_acquire((fencelock_lock *)(void *)lease, 0, &none, &err),
               FENCELOCK_INVALID_ARGUMENT);
    fencelock_lock_free((fencelock_lock *)(void *)lease);
    fencelock_client_free((fencelock_client *)(void *)lock);
    int here = 0;
    CHECK_CODE(fencelock_release((fencelock_lease *)(void *)&here, &err), FENCELOCK_INVALID_ARGUMENT);
    CHECK(fencelock_lease_is_held(lease));
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void g10_texts_are_utf_8(const void *) {
    fencelock_client *client = must_connect("memory:"), *none;
    fencelock_lock *lock;
    fencelock_info *info;
    CHECK_CODE(fencelock_lock_new(client, "a\xff", NULL, &lock, &err), FENCELOCK_INVALID_ARGUMENT);
    CHECK_CODE(fencelock_inspect(client, "\xc3", &info, &err), FENCELOCK_INVALID_ARGUMENT);
    CHECK_CODE(fencelock_force_release(client, "\xed\xa0\x80", NULL, &err), FENCELOCK_INVALID_ARGUMENT);
    CHECK_CODE(fencelock_connect("memory:\xff", &none, &err), FENCELOCK_INVALID_ARGUMENT);
    lock = new_lock(client, "\xf0\x9f\x94\x92/\xc3\xa9");
    CHECK_STR_EQ(fencelock_lock_name(lock), "\xf0\x9f\x94\x92/\xc3\xa9");
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void g10_the_first_invalid_option_is_reported(const void *) {
    fencelock_client_options *options = fencelock_client_options_new();
    fencelock_client_options_set_connect_timeout_ms(options, -5);
    fencelock_client_options_set_node_layout(options, "nonsense");
    fencelock_client *client;
    fencelock_error *err;
    CHECK_EQ(fencelock_connect_with("memory:", options, &client, &err), FENCELOCK_INVALID_ARGUMENT);
    CHECK_STR_EQ(fencelock_error_message(err), "connect_timeout is -5 ms; expected 1 ms to 1 h");
    fencelock_error_free(err);
    fencelock_client_options_free(options);

    options = fencelock_client_options_new();
    fencelock_client_options_set_sentinel_auth(options, NULL, "secret");
    CHECK_CODE(fencelock_connect_with("memory:", options, &client, &err), FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_free(options);
    options = fencelock_client_options_new();
    fencelock_client_options_set_tls_cert(options, "/cert.pem", NULL);
    CHECK_CODE(fencelock_connect_with("rediss://localhost/", options, &client, &err),
               FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_free(options);
    options = fencelock_client_options_new();
    fencelock_client_options_set_username(options, "app");
    CHECK_CODE(fencelock_connect_with("redis://127.0.0.1:1/", options, &client, &err),
               FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_set_password(options, "p@ss/w%rd");
    CHECK_CODE(fencelock_connect_with("redis://127.0.0.1:1/", options, &client, &err),
               FENCELOCK_UNAVAILABLE);
    fencelock_client_options_free(options);
    options = fencelock_client_options_new();
    fencelock_client_options_set_tls_ca(options, "/ca.pem");
    fencelock_client_options_set_replicas(options, 101);
    CHECK_CODE(fencelock_connect_with("redis://localhost/", options, &client, &err),
               FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_free(options);
    options = fencelock_client_options_new();
    fencelock_client_options_set_replicas_auto(options);
    CHECK_CODE(fencelock_connect_with("memory:", options, &client, &err), FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_free(options);
    options = fencelock_client_options_new();
    fencelock_client_options_set_restart_grace_ms(options, 1);
    CHECK_CODE(fencelock_connect_with("memory:", options, &client, &err), FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_set_restart_grace_ms(options, 0);
    CHECK_OK(fencelock_connect_with("memory:", options, &client, &err));
    fencelock_client_free(client);
    fencelock_client_options_free(options);
    options = fencelock_client_options_new();
    fencelock_client_options_set_longest_ttl_ms(options, 2999);
    CHECK_CODE(fencelock_connect_with("redis-quorum://a,b,c/", options, &client, &err),
               FENCELOCK_INVALID_ARGUMENT);
    fencelock_client_options_free(options);
}

static void options_are_reusable(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock_options *options = fencelock_lock_options_new();
    fencelock_lock_options_set_metadata(options, "first");
    fencelock_lock_options_set_max_hold_ms(options, -1);
    fencelock_lock *one, *two;
    CHECK_OK(fencelock_lock_new(client, "one", options, &one, &err));
    fencelock_lock_options_set_metadata(options, "second");
    CHECK_OK(fencelock_lock_new(client, "two", options, &two, &err));
    fencelock_lock_options_free(options);
    fencelock_lease *first_lease = must_acquire(one), *second_lease = must_acquire(two);
    fencelock_info *info;
    CHECK_OK(fencelock_inspect(client, "one", &info, &err));
    CHECK_STR_EQ(fencelock_info_metadata(info), "first");
    fencelock_info_free(info);
    CHECK_OK(fencelock_inspect(client, "two", &info, &err));
    CHECK_STR_EQ(fencelock_info_metadata(info), "second");
    fencelock_info_free(info);
    fencelock_lease_free(first_lease), fencelock_lease_free(second_lease);
    fencelock_lock_free(one), fencelock_lock_free(two);
    fencelock_client_free(client);
}

static void the_default_metadata_names_c(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock *lock = new_lock(client, "a");
    fencelock_lease *lease = must_acquire(lock);
    fencelock_info *info;
    CHECK_OK(fencelock_inspect(client, "a", &info, &err));
    CHECK(strstr(fencelock_info_metadata(info), "lang=c") != NULL);
    CHECK_STR_EQ(fencelock_info_owner(info), fencelock_lease_owner(lease));
    CHECK_STR_EQ(fencelock_lease_name(lease), "a");
    CHECK(fencelock_info_held_ms(info) >= 0 && fencelock_info_ttl_left_ms(info) > 20000);
    CHECK(fencelock_info_waiter_owner(info, 0) == NULL);
    CHECK_EQ(fencelock_info_waiter_waiting_ms(info, 0), -1);
    CHECK(fencelock_info_waiter_metadata(info, 0) == NULL);
    fencelock_info_free(info);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void timeout_errors_stats_and_guarantees_have_details(const void *) {
    fencelock_client *client = must_connect("memory:");
    fencelock_lock_options *options = fencelock_lock_options_new();
    fencelock_lock_options_set_metadata(options, "nightly report");
    fencelock_lock_options_set_group(options, "reports");
    fencelock_lock *lock;
    CHECK_OK(fencelock_lock_new(client, "a", options, &lock, &err));
    fencelock_lock_options_free(options);
    fencelock_lease *lease = must_acquire(lock), *none;
    CHECK_CODE(fencelock_acquire(lock, 0, &none, &err), FENCELOCK_TIMEOUT);
    /* CHECK_CODE would free the error. */
    fencelock_error *timeout_error;
    CHECK_EQ(fencelock_acquire(lock, 50, &none, &timeout_error), FENCELOCK_TIMEOUT);
    CHECK(strstr(fencelock_error_message(timeout_error), "held by \"nightly report\"") != NULL);
    CHECK_EQ(fencelock_error_ahead(timeout_error), 0);
    fencelock_info *info = fencelock_error_info(timeout_error);
    fencelock_error_free(timeout_error);
    CHECK(fencelock_info_holder_token(info, 0) == fencelock_lease_token(lease));
    CHECK(fencelock_info_holder_trace(info, 0) == NULL && fencelock_info_waiter_trace(info, 9) == NULL);
    fencelock_info_free(info);

    fencelock_json *json;
    CHECK_OK(fencelock_stats(client, &json, &err));
    CHECK(strstr(fencelock_json_text(json), "\"group\":\"reports\",\"waiting\":0,\"held\":1") != NULL);
    const char *age = strstr(fencelock_json_text(json), "\"oldest_lease_age_ms\":");
    CHECK(age != NULL && strtod(strchr(age, ':') + 1, NULL) > 0);
    fencelock_json_free(json);
    CHECK_OK(fencelock_guarantees(client, &json, &err));
    CHECK(strstr(fencelock_json_text(json), "\"subject\":\"reach\"") != NULL);
    fencelock_json_free(json);
    CHECK_STR_EQ(fencelock_json_text(json), "");
    CHECK(fencelock_error_info(NULL) == NULL);
    CHECK_EQ(fencelock_error_ahead(NULL), -1);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
}

static void the_url_may_come_from_the_environment(const void *) {
    fencelock_client *client;
    unsetenv("FENCELOCK_URL");
    CHECK_CODE(fencelock_connect(NULL, &client, &err), FENCELOCK_INVALID_ARGUMENT);
    setenv("FENCELOCK_URL", "memory:", 1);
    CHECK_OK(fencelock_connect(NULL, &client, &err));
    fencelock_client_free(client);
}

static void check_getters_exist(const char *prefix, json_t *fields) {
    const char *field;
    json_t *value;
    CHECK(json_object_size(fields) > 0);
    json_object_foreach(fields, field, value) {
        char getter[96];
        snprintf(getter, sizeof getter, "%s_%s%s", prefix, field, json_is_array(value) ? "_len" : "");
        if (dlsym(RTLD_DEFAULT, getter) == NULL)
            FAIL("%s is missing", getter);
    }
}

/* Statistics and guarantees need no getters, because C gets their JSON. */
static void every_field_of_the_model_has_a_getter(const void *) {
    json_t *sample = json_load_file(FENCELOCK_TESTS "/../../shared/tests/model.json", JSON_ALLOW_NUL, NULL);
    json_t *lock = json_object_get(sample, "lock");
    check_getters_exist("fencelock_info", lock);
    check_getters_exist("fencelock_info_holder", json_array_get(json_object_get(lock, "holders"), 0));
    check_getters_exist("fencelock_info_waiter", json_array_get(json_object_get(lock, "queue"), 0));
    json_decref(sample);
}

void define_argument_tests(void) {
    TEST(QUICK, arguments, every_field_of_the_model_has_a_getter);
    TEST(QUICK, arguments, every_kind_has_a_code);
    TEST(QUICK, arguments, null_is_an_error);
    TEST(QUICK, arguments, freed_objects_are_errors);
    TEST(QUICK, arguments, objects_of_another_type_are_errors);
    TEST(QUICK, arguments, g10_texts_are_utf_8);
    TEST(QUICK, arguments, g10_the_first_invalid_option_is_reported);
    TEST(QUICK, arguments, options_are_reusable);
    TEST(QUICK, arguments, the_default_metadata_names_c);
    TEST(QUICK, arguments, timeout_errors_stats_and_guarantees_have_details);
    TEST(QUICK, arguments, the_url_may_come_from_the_environment);
}
