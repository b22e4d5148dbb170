/* Assertions that work on any thread and in a forked child, because a failure ends the process. */
#ifndef CHECK_H
#define CHECK_H

/* Prints the message and exits with a failure. */
[[noreturn]] void fail_at(const char *file, int line, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

#define FAIL(...) fail_at(__FILE__, __LINE__, __VA_ARGS__)

#define CHECK(condition)                      \
    do {                                      \
        if (!(condition))                     \
            FAIL("not true: %s", #condition); \
    } while (0)

/* Compares whole numbers. */
#define CHECK_EQ(actual, expected)                                                     \
    do {                                                                               \
        long long actual_ = (long long)(actual), expected_ = (long long)(expected);    \
        if (actual_ != expected_)                                                      \
            FAIL("%s is %lld, not %lld (%s)", #actual, actual_, expected_, #expected); \
    } while (0)

#define CHECK_STR_EQ(actual, expected)                                                          \
    do {                                                                                        \
        const char *actual_ = (actual), *expected_ = (expected);                                \
        if (actual_ == NULL || strcmp(actual_, expected_) != 0)                                 \
            FAIL("%s is \"%s\", not \"%s\"", #actual, actual_ ? actual_ : "(NULL)", expected_); \
    } while (0)

#endif
