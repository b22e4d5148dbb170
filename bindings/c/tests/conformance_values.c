/* Compares the texts and infos of the library with those of the cases. */
#include <stdio.h>
#include <stdlib.h>
#include <string.h>

#include "test_conformance.h"

char *copy_text(const json_t *value) {
    if (json_is_string(value))
        return strdup(json_string_value(value));
    json_t *bytes = json_object_get(value, "bytes"), *byte;
    if (!json_is_array(bytes))
        FAIL("C has no such text");
    size_t index;
    char *text = calloc(1, json_array_size(bytes) + 1);
    json_array_foreach(bytes, index, byte)
        text[index] = (char)json_integer_value(byte);
    return text;
}

/* null means that there must be no text. */
static bool same_text(const json_t *expected, const char *actual) {
    if (json_is_null(expected) || actual == NULL)
        return json_is_null(expected) && actual == NULL;
    char *text = copy_text(expected);
    bool same = strcmp(text, actual) == 0;
    free(text);
    return same;
}

static bool is_id(const char *owner) {
    return owner != NULL && strlen(owner) == 32 && strspn(owner, "0123456789abcdef") == 32;
}

/* A negative number means that there is no value, and null requires that. */
static bool within(const json_t *bounds, int64_t actual) {
    if (json_is_null(bounds) || actual < 0)
        return json_is_null(bounds) && actual < 0;
    if (json_array_size(bounds) != 2)
        FAIL("no pair of bounds");
    return (double)actual >= json_number_value(json_array_get(bounds, 0)) &&
           (double)actual <= json_number_value(json_array_get(bounds, 1));
}

static bool contains_all(const char *text, const json_t *parts) {
    size_t index;
    json_t *part;
    bool all = text != NULL;
    json_array_foreach(parts, index, part) {
        char *expected = copy_text(part);
        all = all && strstr(text, expected) != NULL;
        free(expected);
    }
    return all;
}

static bool are_different_ids(const fencelock_info *info) {
    for (size_t i = 0; i < fencelock_info_queue_len(info); i++) {
        const char *one = fencelock_info_waiter_owner(info, i), *holder = fencelock_info_owner(info);
        if (!is_id(one) || (holder != NULL && strcmp(one, holder) == 0))
            return false;
        for (size_t other = 0; other < i; other++)
            if (strcmp(one, fencelock_info_waiter_owner(info, other)) == 0)
                return false;
    }
    return true;
}

static bool metadata_of_queue(const json_t *expected, const fencelock_info *info) {
    size_t index;
    json_t *text;
    bool same = json_array_size(expected) == fencelock_info_queue_len(info);
    json_array_foreach(expected, index, text)
        same = same && same_text(text, fencelock_info_waiter_metadata(info, index));
    return same;
}

static bool waiting_of_queue(const json_t *bounds, const fencelock_info *info) {
    for (size_t i = 0; i < fencelock_info_queue_len(info); i++)
        if (!within(bounds, fencelock_info_waiter_waiting_ms(info, i)))
            return false;
    return true;
}

static bool tokens_of_holders(const json_t *expected, const fencelock_info *info, const json_t *tokens) {
    size_t index;
    json_t *lease;
    bool same = json_array_size(expected) == fencelock_info_holders_len(info);
    json_array_foreach(expected, index, lease)
        same = same && fencelock_info_holder_token(info, index) ==
                           (uint64_t)json_integer_value(json_object_get(tokens, json_string_value(lease)));
    return same;
}

/* null means shared, which is 0 in C. */
static bool limits_of_holders(const json_t *expected, const fencelock_info *info) {
    size_t index;
    json_t *limit;
    bool same = json_array_size(expected) == fencelock_info_holders_len(info);
    json_array_foreach(expected, index, limit)
        same = same && fencelock_info_holder_limit(info, index) == (uint32_t)json_integer_value(limit);
    return same;
}

static const char *state_of(const fencelock_info *info) {
    switch (fencelock_info_state(info)) {
    case FENCELOCK_STATE_FREE:
        return "free";
    case FENCELOCK_STATE_HELD:
        return "held";
    case FENCELOCK_STATE_COOLDOWN:
        return "cooldown";
    default:
        return "foreign";
    }
}

static bool field_matches(const char *key, const json_t *expected, const fencelock_info *info,
                          const json_t *tokens) {
    const char *text = json_string_value(expected);
    if (strcmp(key, "state") == 0)
        return strcmp(text ? text : "", state_of(info)) == 0;
    if (strcmp(key, "owner") == 0)
        return text && strcmp(text, "id") == 0 ? is_id(fencelock_info_owner(info))
                                               : same_text(expected, fencelock_info_owner(info));
    if (strcmp(key, "token") == 0) {
        uint64_t token = fencelock_info_token(info);
        if (text == NULL)
            return json_is_null(expected) && token == 0;
        json_t *known = json_object_get(tokens, text);
        if (known == NULL)
            FAIL("no lease %s", text);
        return token == (uint64_t)json_integer_value(known);
    }
    if (strcmp(key, "metadata") == 0)
        return same_text(expected, fencelock_info_metadata(info));
    if (strcmp(key, "metadata_says") == 0)
        return contains_all(fencelock_info_metadata(info), expected);
    if (strcmp(key, "held_ms") == 0)
        return within(expected, fencelock_info_held_ms(info));
    if (strcmp(key, "ttl_left_ms") == 0)
        return within(expected, fencelock_info_ttl_left_ms(info));
    if (strcmp(key, "holders") == 0)
        return tokens_of_holders(expected, info, tokens);
    if (strcmp(key, "limits") == 0)
        return limits_of_holders(expected, info);
    if (strcmp(key, "queue_length") == 0)
        return json_integer_value(expected) == (json_int_t)fencelock_info_queue_len(info);
    if (strcmp(key, "queue_metadata") == 0)
        return metadata_of_queue(expected, info);
    if (strcmp(key, "queue_owners") == 0 && text != NULL && strcmp(text, "ids") == 0)
        return are_different_ids(info);
    if (strcmp(key, "queue_waiting_ms") == 0)
        return waiting_of_queue(expected, info);
    FAIL("unknown key or value of shows: %s", key);
}

bool info_matches(const json_t *shows, const fencelock_info *info, const json_t *tokens, char *why,
                  size_t size) {
    const char *key;
    json_t *expected;
    json_object_foreach((json_t *)shows, key, expected) {
        if (field_matches(key, expected, info, tokens))
            continue;
        const char *owner = fencelock_info_owner(info), *metadata = fencelock_info_metadata(info);
        snprintf(why, size,
                 "%s differs: %s, owner %s, token %llu, held %lld ms, %lld ms left, metadata %s, %zu wait",
                 key, state_of(info), owner ? owner : "(none)",
                 (unsigned long long)fencelock_info_token(info), (long long)fencelock_info_held_ms(info),
                 (long long)fencelock_info_ttl_left_ms(info), metadata ? metadata : "(none)",
                 fencelock_info_queue_len(info));
        return false;
    }
    return true;
}

[[noreturn]] void fail_step(const struct run *run, const char *format, ...) {
    char why[2048];
    va_list values;
    va_start(values, format);
    vsnprintf(why, sizeof why, format, values);
    va_end(values);
    char *step = json_dumps(run->step, JSON_COMPACT);
    FAIL("step %zu: %s\n  %.2000s", run->number, why, step);
}
