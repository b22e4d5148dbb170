/* Assertions that work on any thread and in a forked child, because a failure ends the process. */
#ifndef CHECK_H
#define CHECK_H

/* Prints the message and exits with a failure. */
_Noreturn void fail_at(const char *file, int line, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

#define FAIL(...) fail_at(__FILE__, __LINE__, __VA_ARGS__)

#define CHECK(condition)                                                                           \
    do {                                                                                           \
        if (!(condition))                                                                          \
            FAIL("not true: %s", #condition);                                                      \
    } while (0)

/* Compares whole numbers. */
#define CHECK_IS(found, wanted)                                                                    \
    do {                                                                                           \
        long long found_ = (long long)(found), wanted_ = (long long)(wanted);                      \
        if (found_ != wanted_)                                                                     \
            FAIL("%s is %lld, not %lld (%s)", #found, found_, wanted_, #wanted);                   \
    } while (0)

#define CHECK_TEXT(found, wanted)                                                                  \
    do {                                                                                           \
        const char *found_ = (found), *wanted_ = (wanted);                                         \
        if (found_ == NULL || strcmp(found_, wanted_) != 0)                                        \
            FAIL("%s is \"%s\", not \"%s\"", #found, found_ ? found_ : "(NULL)", wanted_);         \
    } while (0)

#endif
