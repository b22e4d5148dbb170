/*
 * fencelock: a distributed lock with fencing tokens, for C23 and C++23.
 *
 * Generated from bindings/c/src by `make c-header`. Do not edit.
 *
 *     fencelock_client *client = nullptr;
 *     fencelock_lock *lock = nullptr;
 *     fencelock_lease *lease = nullptr;
 *     fencelock_error *err = nullptr;
 *
 *     if (fencelock_connect("redis://127.0.0.1/", &client, &err) == FENCELOCK_OK &&
 *         fencelock_lock_new(client, "orders/42", nullptr, &lock, &err) == FENCELOCK_OK &&
 *         fencelock_acquire(lock, 5000, &lease, &err) == FENCELOCK_OK) {
 *         update(fencelock_lease_token(lease));
 *         if (fencelock_release(lease, &err) == FENCELOCK_OK)
 *             puts("the lock was held to the end");
 *     }
 *     if (err != nullptr)
 *         fprintf(stderr, "%s\n", fencelock_error_message(err));
 *     fencelock_error_free(err);
 *     fencelock_lease_free(lease);
 *     fencelock_lock_free(lock);
 *     fencelock_client_free(client);
 *
 * These rules hold for every function:
 *
 * Objects. All types are opaque, and each has its own free function, which accepts NULL. You may
 * free objects in any order, from any thread and while other threads are using them: a call in
 * progress runs to its end. A freed object, or an object of another type, never causes a crash: the
 * call fails with FENCELOCK_INVALID_ARGUMENT, or returns its value for "none". Pointers to objects
 * are not addresses, so never dereference them.
 *
 * Threads. You may call every function from any thread at any time, including from the callbacks of
 * this library, but not from a signal handler. No function keeps a lock that belongs to your
 * program.
 *
 * Strings. All strings are UTF-8 and end with NUL. The library copies the strings that you pass. A
 * returned string belongs to its object, and is valid until you free that object.
 *
 * Times. All times are in milliseconds, and their names end in _ms.
 *
 * Errors. A function that can fail returns a fencelock_code. If you pass `err`, the function always
 * sets *err, to NULL after a success, or else to a new error that you must free. A failure also
 * sets the other results to NULL, false or 0. A panic inside the library never reaches your code:
 * it becomes FENCELOCK_INTERNAL.
 *
 * Results. Your compiler warns if you ignore a result, because work after a failed acquire would
 * run without the lock. Only the results of closing a client and of cancelling are optional. To
 * ignore another one on purpose, cast the call to void.
 *
 * Fork. A forked child can't use the objects of its parent. It holds no locks, and freeing the
 * objects has no effect. Every other call fails with FENCELOCK_FORKED. Connect a new client in the
 * child. For ZooKeeper, this is impossible if the parent has ever had a ZooKeeper client.
 *
 * Exit. When the process ends normally, exit() releases all leases and ends all waits within 500
 * ms. It does so after your exit functions and C++ destructors, which can therefore still use
 * locks. Outside Linux, that excludes those registered before the library was loaded, those of
 * other DLLs on Windows, and on macOS the destructors of globals if you link the static library.
 * An exit function that you registered before the first connect can rely on the library to start no
 * more callbacks, although a slow one may still be running. The library starts its threads with the
 * first client, and is never unloaded.
 */

#ifndef FENCELOCK_H
#define FENCELOCK_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/**
 * The version of this header.
 */
#define FENCELOCK_VERSION "0.1.0"
#define FENCELOCK_VERSION_MAJOR 0
#define FENCELOCK_VERSION_MINOR 1
#define FENCELOCK_VERSION_PATCH 0


/**
 * Success. Every other code is a failure.
 */
#define FENCELOCK_OK 0

/**
 * The wait for the lock timed out.
 */
#define FENCELOCK_TIMEOUT 1

/**
 * The lease is lost for good, because its deadline has passed or the backend has dropped it.
 */
#define FENCELOCK_LOST 2

/**
 * The call was cancelled.
 */
#define FENCELOCK_CANCELLED 3

/**
 * The client has been closed, or the process is exiting.
 */
#define FENCELOCK_CLOSED 4

/**
 * The object belongs to the parent of this forked process.
 */
#define FENCELOCK_FORKED 5

/**
 * An argument, option, URL or object is invalid. The message lists the allowed values.
 */
#define FENCELOCK_INVALID_ARGUMENT 6

/**
 * This version can't use the server, the URL scheme or the stored layout.
 */
#define FENCELOCK_UNSUPPORTED 7

/**
 * The backend did not reply, or cannot serve locks now.
 */
#define FENCELOCK_UNAVAILABLE 8

/**
 * The backend rejected the credentials, or they lack a permission that the lock needs.
 */
#define FENCELOCK_AUTH_FAILED 9

/**
 * The lock's key contains other data, which fencelock has left untouched.
 */
#define FENCELOCK_CONFLICT 10

/**
 * A bug in this library.
 */
#define FENCELOCK_INTERNAL 11

/**
 * The work of a fenced transaction ran outside the fence. No function of this version returns it.
 */
#define FENCELOCK_UNFENCED 12

/**
 * Makes an acquire use the lock's own timeout; see fencelock_lock_options_set_timeout_ms().
 */
#define FENCELOCK_DEFAULT_TIMEOUT INT64_MIN

/**
 * The lock is free.
 */
#define FENCELOCK_STATE_FREE 0

/**
 * A fencelock client, in any language, holds the lock.
 */
#define FENCELOCK_STATE_HELD 1

/**
 * Another kind of client holds the lock.
 */
#define FENCELOCK_STATE_FOREIGN 2

/**
 * The last lease was released, but the lock stays taken until its min_hold has elapsed.
 */
#define FENCELOCK_STATE_COOLDOWN 3

/**
 * A warning for operators, such as a lost lease or a release without a reply.
 */
#define FENCELOCK_LOG_WARNING 1

/**
 * A bug in this library.
 */
#define FENCELOCK_LOG_ERROR 2

/**
 * The connections to one backend, with one watchdog for all locks. Created by fencelock_connect(),
 * freed by the caller with fencelock_client_free(). All threads may use it at the same time.
 */
typedef struct fencelock_client fencelock_client;

/**
 * Options of a client. An option that you don't set comes from the URL, or has its default.
 * Created by fencelock_client_options_new(), freed by the caller with
 * fencelock_client_options_free(). You may use them for several calls, and free them as soon as a
 * call has returned.
 *
 * A setter cannot fail, and replaces the earlier value: fencelock_connect_with() reports the first
 * option that is invalid.
 */
typedef struct fencelock_client_options fencelock_client_options;

/**
 * The details of a failure. Created by a call that fails, freed by the caller with
 * fencelock_error_free().
 */
typedef struct fencelock_error fencelock_error;

/**
 * An immutable snapshot of a lock's state in the backend. Use it for diagnostics, and never base a
 * decision on it. Freed by the caller with fencelock_info_free().
 */
typedef struct fencelock_info fencelock_info;

/**
 * The result of fencelock_list(). Freed by the caller with fencelock_info_list_free().
 */
typedef struct fencelock_info_list fencelock_info_list;

/**
 * A JSON string. Freed by the caller with fencelock_json_free().
 */
typedef struct fencelock_json fencelock_json;

/**
 * A held lock. Any thread may release it. Created by fencelock_acquire() and similar functions,
 * freed by the caller with fencelock_lease_free().
 *
 * If Redis forgets the lease in a restart or failover, fencelock keeps others out until you release
 * or free it. You may never release, so that protection ends within a ttl once any function or
 * fencelock_lease_lost_fd() has shown the loss. After a flush, the lock is free at once.
 */
typedef struct fencelock_lease fencelock_lease;

/**
 * A distributed lock. Creating a lock object does not acquire anything. All threads may share it,
 * and each acquire is a separate waiter. Created by fencelock_lock_new(), freed by the caller with
 * fencelock_lock_free().
 */
typedef struct fencelock_lock fencelock_lock;

/**
 * Options of a lock. An option that you don't set has its default. Created by
 * fencelock_lock_options_new(), freed by the caller with fencelock_lock_options_free(). You may
 * use them for several calls, and free them as soon as a call has returned.
 *
 * A setter cannot fail, and replaces the earlier value: fencelock_lock_new() reports the first
 * option that is invalid.
 */
typedef struct fencelock_lock_options fencelock_lock_options;

/**
 * An acquire in the background. Created by fencelock_acquire_async(), freed by the caller with
 * fencelock_op_free(), before or after its end.
 */
typedef struct fencelock_op fencelock_op;

/**
 * The result of a call: FENCELOCK_OK or one of the error codes below. Later versions
 * may add codes, so treat an unknown code as a failure.
 */
typedef int32_t fencelock_code;

/**
 * Receives the result of fencelock_acquire_async(). It runs exactly once, on a thread of the
 * library, with all signals of the host blocked, and possibly before fencelock_acquire_async() has
 * returned. It may call the library, and may block without delaying other callbacks, but must
 * neither throw nor longjmp out.
 *
 * @param code FENCELOCK_OK, or an error code as from fencelock_acquire(); FENCELOCK_CANCELLED
 * after fencelock_op_cancel().
 * @param lease The lease, which is now yours: free it with fencelock_lease_free(); NULL on
 * failure.
 * @param err The error, which is now yours: free it with fencelock_error_free(); NULL on success.
 * @param user_data The pointer that you passed to fencelock_acquire_async().
 */
typedef void (*fencelock_acquire_callback)(fencelock_code code,
                                           fencelock_lease *lease,
                                           fencelock_error *err,
                                           void *user_data);

/**
 * The state of a lock: one of the FENCELOCK_STATE_ constants. Later versions may add states.
 */
typedef int32_t fencelock_state;

/**
 * Receives one line of the log, on a dedicated thread of the library. It may block and call the
 * library, but must neither throw nor longjmp out.
 *
 * @param level FENCELOCK_LOG_WARNING or FENCELOCK_LOG_ERROR.
 * @param message One line of UTF-8 without a line break, valid during the call.
 * @param user_data The pointer that you passed to fencelock_set_log().
 */
typedef void (*fencelock_log_callback)(int32_t level, const char *message, void *user_data);

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the version of the loaded library. FENCELOCK_VERSION is the version of the header.
 *
 * @return A constant string such as "1.2.3".
 */
[[nodiscard]] const char *fencelock_version(void);

/**
 * Returns the code of an error.
 *
 * @param err Any error, or NULL.
 * @return The code; FENCELOCK_OK for NULL; FENCELOCK_INVALID_ARGUMENT if the error was freed.
 */
[[nodiscard]] fencelock_code fencelock_error_code(const fencelock_error *err);

/**
 * Returns one line that names the lock, the failure and the fix. It hides the password of your
 * URL, unless you pass that URL as another argument.
 *
 * @param err Any error.
 * @return UTF-8, valid until the error is freed; "" for NULL or a freed error.
 */
[[nodiscard]] const char *fencelock_error_message(const fencelock_error *err);

/**
 * Returns the cause of the error, such as a message of the operating system or of the server.
 *
 * @param err Any error.
 * @return UTF-8, valid until the error is freed; NULL if there is no further cause.
 */
[[nodiscard]] const char *fencelock_error_cause(const fencelock_error *err);

/**
 * Returns the holders and the queue of the lock, as they were when a wait timed out.
 *
 * @param err Any error.
 * @return To be freed with fencelock_info_free(); NULL for other errors, or if the backend did not
 * reply in time.
 */
[[nodiscard]] fencelock_info *fencelock_error_info(const fencelock_error *err);

/**
 * Returns the number of waiters ahead of this one when its wait timed out.
 *
 * @param err Any error.
 * @return -1 for other errors, or if the backend did not reply in time.
 */
[[nodiscard]] int64_t fencelock_error_ahead(const fencelock_error *err);

/**
 * Returns the stable name of a code, the same in every language: "TIMEOUT", "LOST" and so on.
 *
 * @param code Any number.
 * @return A constant string; "OK" for FENCELOCK_OK, "UNKNOWN" for an unknown number.
 */
[[nodiscard]] const char *fencelock_code_name(fencelock_code code);

/**
 * Frees an error. NULL and a freed error have no effect.
 *
 * @param err An error, or NULL.
 */
void fencelock_error_free(fencelock_error *err);

/**
 * Creates options with all defaults.
 *
 * @return To be freed with fencelock_client_options_free(); NULL if 16 million objects are open.
 */
[[nodiscard]] fencelock_client_options *fencelock_client_options_new(void);

/**
 * Frees options. NULL and freed options have no effect.
 */
void fencelock_client_options_free(fencelock_client_options *options);

/**
 * Sets the timeout for the first connection. A lazy client's first acquire waits this long too.
 *
 * @param connect_timeout_ms Milliseconds; default 5000, allowed 1 to 3600000.
 */
void fencelock_client_options_set_connect_timeout_ms(fencelock_client_options *options,
                                                     int64_t connect_timeout_ms);

/**
 * Sets the timeout of one request, and thus of fencelock_try_acquire(). Calls with more time retry
 * the request.
 *
 * @param request_timeout_ms Milliseconds; default 2000 (MongoDB: 10000), allowed 1 to 3600000.
 */
void fencelock_client_options_set_request_timeout_ms(fencelock_client_options *options,
                                                     int64_t request_timeout_ms);

/**
 * Makes fencelock_connect_with() return at once and connect on the first request, so that a
 * program can start before its server.
 *
 * @param lazy Default false.
 */
void fencelock_client_options_set_lazy(fencelock_client_options *options, bool lazy);

/**
 * Sets how many replicas must acknowledge an acquire or a renewal before it counts (Redis).
 *
 * @param replicas Up to 100. The default is auto with Sentinel and Cluster, and otherwise 0.
 */
void fencelock_client_options_set_replicas(fencelock_client_options *options, uint32_t replicas);

/**
 * Makes each acquire wait for one replica if any is online and has reported its progress
 * (Redis), as `fl.replicas=auto` does in a URL. Renewals and releases never wait.
 */
void fencelock_client_options_set_replicas_auto(fencelock_client_options *options);

/**
 * Sets how long new locks wait after a restart or failover, so that holders can restore the locks
 * that Redis has forgotten (Redis). All clients of a lock need the same value. 0 turns off the wait
 * and the restores, for tests and for servers that never lose a write.
 *
 * @param restart_grace_ms Milliseconds; default 1500, allowed 0 to 300000.
 */
void fencelock_client_options_set_restart_grace_ms(fencelock_client_options *options,
                                                   int64_t restart_grace_ms);

/**
 * Sets the longest ttl that a lock may have (Redis quorum). A restarted or flushed server doesn't
 * vote for this long, so all clients of the servers need the same value.
 *
 * @param longest_ttl_ms Milliseconds; default 30000, allowed 3000 to 86400000.
 */
void fencelock_client_options_set_longest_ttl_ms(fencelock_client_options *options,
                                                 int64_t longest_ttl_ms);

/**
 * Sets the key prefix (Redis).
 *
 * @param prefix UTF-8, copied; default "fencelock:". With "", the key is the name.
 */
void fencelock_client_options_set_prefix(fencelock_client_options *options, const char *prefix);

/**
 * Sets the database and collection for the locks (MongoDB).
 *
 * @param collection UTF-8, copied: "database.collection". The default is "fencelock.locks".
 */
void fencelock_client_options_set_collection(fencelock_client_options *options,
                                             const char *collection);

/**
 * Sets the parent node of the locks (ZooKeeper), below the chroot of the URL.
 *
 * @param root UTF-8, copied: an absolute path; default "/fencelock".
 */
void fencelock_client_options_set_root(fencelock_client_options *options, const char *root);

/**
 * Sets the naming scheme for the nodes of waiters (ZooKeeper), which decides which other libraries
 * the lock excludes.
 *
 * @param node_layout "curator" (the default), "kazoo", "curator-rw", "kazoo-rw" or "plain".
 * Once you set it, a lock's name can't contain / or %, so the parent nodes belong in the root.
 */
void fencelock_client_options_set_node_layout(fencelock_client_options *options,
                                              const char *node_layout);

/**
 * Sets the user name for the servers, which replaces the one in the URL unless it is empty.
 *
 * @param username UTF-8, copied.
 */
void fencelock_client_options_set_username(fencelock_client_options *options, const char *username);

/**
 * Sets the password for the servers, which replaces the one in the URL unless it is empty. It
 * needs no percent-encoding, and never appears in a message.
 *
 * @param password UTF-8, copied.
 */
void fencelock_client_options_set_password(fencelock_client_options *options, const char *password);

/**
 * Sets a file with the password, which replaces a password in the URL. The file is reread for each
 * new connection, like the TLS files.
 *
 * @param file UTF-8, copied: the path.
 */
void fencelock_client_options_set_password_file(fencelock_client_options *options,
                                                const char *file);

/**
 * Sets a PEM file with the CA certificates that verify the server, in place of the system's (Redis
 * and ZooKeeper with TLS).
 *
 * @param file UTF-8, copied: the path.
 */
void fencelock_client_options_set_tls_ca(fencelock_client_options *options, const char *file);

/**
 * Sets the PEM files with the client certificate and its private key (Redis and ZooKeeper with
 * TLS).
 *
 * @param cert UTF-8, copied: the path of the certificate, with its intermediate certificates.
 * @param key UTF-8, copied: the path of the private key.
 */
void fencelock_client_options_set_tls_cert(fencelock_client_options *options,
                                           const char *cert,
                                           const char *key);

/**
 * Sets the user name and password for the sentinels (Redis). The credentials in the URL are for
 * the servers that the sentinels name.
 *
 * @param user UTF-8, copied; NULL if the sentinels only ask for a password.
 * @param password UTF-8, copied.
 */
void fencelock_client_options_set_sentinel_auth(fencelock_client_options *options,
                                                const char *user,
                                                const char *password);

/**
 * Creates options with all defaults.
 *
 * @return To be freed with fencelock_lock_options_free(); NULL if 16 million objects are open.
 */
[[nodiscard]] fencelock_lock_options *fencelock_lock_options_new(void);

/**
 * Frees options. NULL and freed options have no effect.
 */
void fencelock_lock_options_free(fencelock_lock_options *options);

/**
 * Sets how long an acquire waits if you pass it FENCELOCK_DEFAULT_TIMEOUT. Any other timeout of
 * the call overrides this option, and fencelock_try_acquire() ignores it.
 *
 * @param timeout_ms Milliseconds, up to 10 years; 0 = one attempt; -1 = forever, the default.
 */
void fencelock_lock_options_set_timeout_ms(fencelock_lock_options *options, int64_t timeout_ms);

/**
 * Sets how long the backend keeps a lease without renewal, and thus how long waiters wait if the
 * holder crashes.
 *
 * @param ttl_ms Milliseconds; default 30000, allowed 100 to 86400000 (24 h).
 */
void fencelock_lock_options_set_ttl_ms(fencelock_lock_options *options, int64_t ttl_ms);

/**
 * Turns automatic renewal on or off. Without it, a lease ends when its ttl expires, unless
 * fencelock_lease_renew() extends it to a full ttl again.
 *
 * @param renew Default true.
 */
void fencelock_lock_options_set_renew(fencelock_lock_options *options, bool renew);

/**
 * Sets the longest time that a lease may be held. After that time the lease is lost, even if it is
 * renewed, so that a hung holder can't keep the lock.
 *
 * @param max_hold_ms Milliseconds, at least 100, whatever the ttl is; -1 = no limit, the default.
 */
void fencelock_lock_options_set_max_hold_ms(fencelock_lock_options *options, int64_t max_hold_ms);

/**
 * Sets the shortest time that the lock stays taken, counted from the acquire, so that a short job
 * that all your machines start at the same time runs only once. An earlier release still returns
 * at once. This time only applies after a release, so keep max_hold above it.
 *
 * @param min_hold_ms Milliseconds; default 0, allowed up to 86400000 (24 h).
 */
void fencelock_lock_options_set_min_hold_ms(fencelock_lock_options *options, int64_t min_hold_ms);

/**
 * Sets how many leases of the name may exist at the same time. With more than one, the lock is a
 * semaphore.
 *
 * @param limit Default 1, which is exclusive; allowed up to 1000000. A shared lock can't have a
 * limit, not even 1, so give readers options of their own.
 */
void fencelock_lock_options_set_limit(fencelock_lock_options *options, uint32_t limit);

/**
 * Makes the lock a reader, which shares it with other readers but not with an exclusive holder.
 *
 * @param shared Default false.
 */
void fencelock_lock_options_set_shared(fencelock_lock_options *options, bool shared);

/**
 * Sets whether the lock returns to the server's queue after each caller.
 *
 * If all callers of an exclusive lock are fair, a client's next caller waits for the holder and at
 * most two more callers of each other client, which isn't FIFO across clients. By default, clients
 * take turns, which is faster under contention: a release passes the lock to this client's next
 * waiter, for a short turn (core/docs/guarantees.md).
 *
 * @param fair Default false. Readers, semaphores, and locks with min_hold or without renewals are
 * always fair, as are all locks on file: and memory:.
 */
void fencelock_lock_options_set_fair(fencelock_lock_options *options, bool fair);

/**
 * Sets a short string that fencelock_inspect() shows with the holder.
 *
 * @param metadata UTF-8, copied: up to 256 bytes without control characters. Default: host,
 * process id and language.
 */
void fencelock_lock_options_set_metadata(fencelock_lock_options *options, const char *metadata);

/**
 * Sets the group of the lock in fencelock_stats().
 *
 * @param group UTF-8, copied: up to 256 bytes without control characters. Default: the name up to
 * its first slash or colon.
 */
void fencelock_lock_options_set_group(fencelock_lock_options *options, const char *group);

/**
 * Connects to a backend. It performs one handshake, so that a wrong setting fails fast.
 *
 * @param url UTF-8: "redis://host/", "mongodb://...", "zookeeper://...", "file:///dir" (the
 * processes of one machine), "memory:" (this process only) and their variants; NULL = the URL in
 * the environment variable FENCELOCK_URL.
 * @param[out] client The new client, to be freed with fencelock_client_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK; FENCELOCK_INVALID_ARGUMENT, FENCELOCK_UNSUPPORTED, FENCELOCK_AUTH_FAILED;
 * FENCELOCK_UNAVAILABLE within the connect timeout; FENCELOCK_CLOSED when the process is exiting.
 */
[[nodiscard]]
fencelock_code fencelock_connect(const char *url,
                                 fencelock_client **client,
                                 fencelock_error **err);

/**
 * Connects like fencelock_connect(), with options that take precedence over those in the URL.
 *
 * @param url As in fencelock_connect().
 * @param options NULL = the defaults. You still own them.
 * @param[out] client As in fencelock_connect().
 * @param[out] err See fencelock_error.
 * @return As fencelock_connect().
 */
[[nodiscard]]
fencelock_code fencelock_connect_with(const char *url,
                                      const fencelock_client_options *options,
                                      fencelock_client **client,
                                      fencelock_error **err);

/**
 * Ends all waits and rejects new requests with FENCELOCK_CLOSED. The connections close after the
 * last lease has ended. Closing again is harmless, and you still have to free the client.
 *
 * Held leases work as before, so running work keeps its lock. The call logs one warning that names
 * such locks, but doesn't wait for them, so it returns within 500 ms.
 *
 * @param client Any client, also while other threads are using it.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK, FENCELOCK_INVALID_ARGUMENT, FENCELOCK_FORKED.
 */
fencelock_code fencelock_client_close(fencelock_client *client, fencelock_error **err);

/**
 * Closes the client like fencelock_client_close(), and releases all its leases, even if their work
 * is still running. It also works after fencelock_client_close(), and returns within 500 ms.
 *
 * The holders see their leases as lost, but another holder can enter before they stop, so use it
 * only where no work can be left, such as at the end of a test.
 *
 * @param client Any client, also while other threads are using it.
 * @param[out] err See fencelock_error.
 * @return As fencelock_client_close().
 */
fencelock_code fencelock_client_force_close(fencelock_client *client, fencelock_error **err);

/**
 * Returns true after fencelock_client_close() or fencelock_client_force_close().
 *
 * @return Also true for NULL, for a freed client, and for a client of the parent in a forked
 * child.
 */
[[nodiscard]] bool fencelock_client_is_closed(const fencelock_client *client);

/**
 * Frees a client. Its locks and leases stay usable, and keep its connections until you free them
 * too. NULL and a freed client have no effect.
 *
 * @param client A client, or NULL. Other threads may still be using it.
 */
void fencelock_client_free(fencelock_client *client);

/**
 * Creates a lock object. No I/O.
 *
 * @param client The client; it may be freed before the lock.
 * @param name UTF-8, copied: 1 to 1024 bytes, not beginning with "~fl".
 * @param options NULL = the defaults. You still own them.
 * @param[out] lock The new lock, to be freed with fencelock_lock_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK; FENCELOCK_INVALID_ARGUMENT, with the allowed values in the message;
 * FENCELOCK_FORKED.
 */
[[nodiscard]]
fencelock_code fencelock_lock_new(fencelock_client *client,
                                  const char *name,
                                  const fencelock_lock_options *options,
                                  fencelock_lock **lock,
                                  fencelock_error **err);

/**
 * Creates a lock over several names, which are acquired together or not at all. No I/O.
 *
 * All clients acquire the names in sorted order, so two such locks never wait for each other. If
 * you lose one name, the others stay locked until your release or their deadline.
 * fencelock_lease_token_of() returns the token of each name.
 *
 * @param client The client; it may be freed before the lock.
 * @param names UTF-8, copied.
 * @param names_len The number of names, at least 1.
 * @param options NULL = the defaults. They apply to each name. You still own them.
 * @param[out] lock As in fencelock_lock_new().
 * @param[out] err See fencelock_error.
 * @return As fencelock_lock_new().
 */
[[nodiscard]]
fencelock_code fencelock_lock_all_new(fencelock_client *client,
                                      const char *const *names,
                                      size_t names_len,
                                      const fencelock_lock_options *options,
                                      fencelock_lock **lock,
                                      fencelock_error **err);

/**
 * Returns the name of a lock. For several names, returns the first in the order of their bytes.
 *
 * @return UTF-8, valid until the lock is freed; NULL for an invalid lock.
 */
[[nodiscard]] const char *fencelock_lock_name(const fencelock_lock *lock);

/**
 * Frees a lock object. This releases nothing: leases stay held, and waits continue. NULL and a
 * freed lock have no effect.
 */
void fencelock_lock_free(fencelock_lock *lock);

/**
 * Blocks the calling thread until it gets the lock. Signals are handled meanwhile, but do not end
 * the wait. To end it from another thread, use fencelock_acquire_async() or
 * fencelock_client_close().
 *
 * @param lock The lock.
 * @param timeout_ms Milliseconds, up to 10 years; -1 to wait forever, or FENCELOCK_DEFAULT_TIMEOUT
 * for the lock's own. 0 makes one attempt, which neither queues nor overtakes a waiter. A burst of
 * calls or a slow server can delay the end of the wait, within the bounds in core/docs/api.md.
 * @param[out] lease The lease, to be freed with fencelock_lease_free(), which also releases it;
 * NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK if the lock is held. FENCELOCK_TIMEOUT if it was not acquired in time.
 * FENCELOCK_UNAVAILABLE if an outage lasts until the timeout, or for 30 s without one, or if the
 * client has more calls than the server answers in time.
 * FENCELOCK_AUTH_FAILED, FENCELOCK_CONFLICT or FENCELOCK_UNSUPPORTED if the backend rejects the
 * request. FENCELOCK_CLOSED, FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
 */
[[nodiscard]]
fencelock_code fencelock_acquire(fencelock_lock *lock,
                                 int64_t timeout_ms,
                                 fencelock_lease **lease,
                                 fencelock_error **err);

/**
 * Acquires the lock if it is free and has no waiters. It never queues, and takes as long as
 * fencelock_acquire() with a timeout of 0.
 *
 * @param lock The lock.
 * @param[out] lease As in fencelock_acquire(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK if the lock is held. FENCELOCK_TIMEOUT if it is taken, which counts as a
 * failure so that a caller that only checks for FENCELOCK_OK never works without the lock. All
 * other codes as in fencelock_acquire().
 */
[[nodiscard]]
fencelock_code fencelock_try_acquire(fencelock_lock *lock,
                                     fencelock_lease **lease,
                                     fencelock_error **err);

/**
 * Starts waiting for the lock, and passes the result to your function. Never blocks.
 *
 * @param lock The lock; it may be freed before the end.
 * @param timeout_ms As in fencelock_acquire().
 * @param callback The function; see fencelock_acquire_callback. It runs exactly once if this call
 * returns FENCELOCK_OK, and never otherwise. If the process ends first, it may not run at all.
 * @param user_data Passed to the function unchanged.
 * @param[out] op The operation, to be freed with fencelock_op_free(); NULL on failure. You may
 * pass NULL if you will not cancel.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK if the wait has started. FENCELOCK_INVALID_ARGUMENT, FENCELOCK_FORKED;
 * FENCELOCK_CLOSED when the process is exiting.
 */
[[nodiscard]]
fencelock_code fencelock_acquire_async(fencelock_lock *lock,
                                       int64_t timeout_ms,
                                       fencelock_acquire_callback callback,
                                       void *user_data,
                                       fencelock_op **op,
                                       fencelock_error **err);

/**
 * Cancels an acquire in the background, so that the waiter leaves the queue. The callback still
 * runs, with FENCELOCK_CANCELLED or with a lease that was acquired just before, so check the code.
 * Never blocks. A second call, or a call after the end, has no effect.
 *
 * @param op The operation.
 * @return FENCELOCK_OK; FENCELOCK_INVALID_ARGUMENT if the operation was freed; FENCELOCK_FORKED.
 */
fencelock_code fencelock_op_cancel(fencelock_op *op);

/**
 * Frees an operation. The acquire continues and still calls its callback. NULL and a freed
 * operation have no effect.
 */
void fencelock_op_free(fencelock_op *op);

/**
 * Returns the fencing token of a lease, which is greater than every earlier token of its lock,
 * with the rare exceptions of guarantee G3. Pass the token to your database, which must reject
 * tokens lower than the highest it has seen. Do that only with exclusive locks, because readers
 * and holders of a semaphore run concurrently.
 *
 * @return 0 for an invalid lease; a token is never 0.
 */
[[nodiscard]] uint64_t fencelock_lease_token(const fencelock_lease *lease);

/**
 * Returns the fencing token of one name, for a lock over several names.
 *
 * @return 0 if the lease does not have this name.
 */
[[nodiscard]] uint64_t fencelock_lease_token_of(const fencelock_lease *lease, const char *name);

/**
 * Returns the name of the lock.
 *
 * @return UTF-8, valid until the lease is freed; NULL for an invalid lease.
 */
[[nodiscard]] const char *fencelock_lease_name(const fencelock_lease *lease);

/**
 * Returns the owner id, as fencelock_inspect() shows it.
 *
 * @return 32 hexadecimal digits, valid until the lease is freed; NULL for an invalid lease.
 */
[[nodiscard]] const char *fencelock_lease_owner(const fencelock_lease *lease);

/**
 * Returns how long the lock is guaranteed to stay yours, even if renewals fail. No I/O.
 *
 * @return Milliseconds, rounded down; 0 when you don't hold the lock.
 */
[[nodiscard]] int64_t fencelock_lease_remaining_ms(const fencelock_lease *lease);

/**
 * Returns true if you hold the lock now. The result comes from the clock, without I/O, and is
 * correct even right after the process was stopped and continued.
 *
 * @return false also after a release, for an invalid lease, and for a lease of the parent in a
 * forked child.
 */
[[nodiscard]] bool fencelock_lease_is_held(const fencelock_lease *lease);

/**
 * Returns true if the lease was lost. No I/O.
 *
 * @return false after a release, for an invalid lease, and for a lease of the parent in a forked
 * child.
 */
[[nodiscard]] bool fencelock_lease_is_lost(const fencelock_lease *lease);

/**
 * Fails if you don't hold the lock now. Call this function between two steps of the work. No I/O.
 * If the server forgets the lock, this check can still pass for a while.
 *
 * @param lease The lease.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK; FENCELOCK_LOST when the lease was lost or released; FENCELOCK_FORKED;
 * FENCELOCK_INVALID_ARGUMENT.
 */
[[nodiscard]]
fencelock_code fencelock_lease_check(const fencelock_lease *lease,
                                     fencelock_error **err);

/**
 * Extends the lease to a full ttl from now, but never beyond max_hold. Unlike
 * fencelock_lease_check(), this function asks the server, so call it before an irreversible step.
 *
 * @param lease The lease.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK; FENCELOCK_LOST when the lock is no longer yours; FENCELOCK_UNAVAILABLE
 * after an outage of 30 s, and the lease continues until its deadline;
 * FENCELOCK_CLOSED, FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
 */
[[nodiscard]] fencelock_code fencelock_lease_renew(fencelock_lease *lease, fencelock_error **err);

/**
 * Waits until the lease is lost or released, or until the timeout. A loss ends the wait by the
 * lease's deadline, even if the server does not reply. The wait does not keep the lease alive: if
 * another thread frees the lease meanwhile, the wait ends as after a release.
 *
 * @param lease The lease.
 * @param timeout_ms Milliseconds, up to 10 years; -1 = no limit.
 * @param[out] lost True if the lease was lost. You may pass NULL.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK, lost or not; FENCELOCK_CLOSED when the process is exiting;
 * FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
 */
[[nodiscard]]
fencelock_code fencelock_lease_wait_lost(const fencelock_lease *lease,
                                         int64_t timeout_ms,
                                         bool *lost,
                                         fencelock_error **err);

/**
 * Returns a file descriptor that becomes readable when the lease is lost, but not when it is
 * released, for use with poll(), epoll and event loops. Each call returns the same borrowed
 * descriptor, so do not read, write or close it. It is valid until the lease is freed, even after
 * a loss.
 *
 * @param lease The lease.
 * @return The descriptor; -1 for an invalid lease and in a forked child, when the process is
 * exiting, and when no descriptors are left. Always -1 on Windows; use
 * fencelock_lease_wait_lost() there.
 */
[[nodiscard]] int32_t fencelock_lease_lost_fd(const fencelock_lease *lease);

/**
 * Releases the lock and hands it to the next waiter. fencelock_lease_is_held() returns false as
 * soon as you call it, but you still have to free the lease. A second call does nothing after a
 * success; after an error, it retries and returns the true result.
 *
 * @param lease The lease.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK if the lock was yours to the end. FENCELOCK_LOST when the lease had already
 * ended; if this process knows that, the call returns at once, without I/O. FENCELOCK_UNAVAILABLE
 * when an outage outlasts the lease, or lasts for 30 s; the release then continues in the
 * background until the deadline. FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
 */
[[nodiscard]] fencelock_code fencelock_release(fencelock_lease *lease, fencelock_error **err);

/**
 * Stops the renewals, and returns a string for fencelock_resume() in any process. The lock stays
 * held for a full ttl from now. The lease then behaves like a released one, so releasing or
 * freeing it leaves the lock alone. A call that fails does not end the lease.
 *
 * @param lease The lease.
 * @param[out] detached ASCII letters, digits, dots and underscores, without credentials. It is
 * valid until the lease is freed; NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK; FENCELOCK_UNSUPPORTED unless this is an exclusive lease of one name, on
 * Redis (no quorum), MongoDB or memory. All other codes as in fencelock_lease_renew().
 */
[[nodiscard]]
fencelock_code fencelock_lease_detach(fencelock_lease *lease,
                                      const char **detached,
                                      fencelock_error **err);

/**
 * Takes over a detached lease. Only one resume of a string succeeds. The new lease has a full ttl
 * and a higher token, and its max_hold starts again. The call tolerates an outage of 30 s.
 *
 * @param client The client.
 * @param detached The string from fencelock_lease_detach(), or from detach in another language.
 * @param[out] lease The lease, to be freed with fencelock_lease_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK if the lock is held. FENCELOCK_LOST when the lease was already resumed or
 * has ended. FENCELOCK_INVALID_ARGUMENT when the string is damaged, or comes from another kind of
 * backend, prefix or collection. All other codes as in fencelock_acquire().
 */
[[nodiscard]]
fencelock_code fencelock_resume(fencelock_client *client,
                                const char *detached,
                                fencelock_lease **lease,
                                fencelock_error **err);

/**
 * Frees a lease. If you still hold the lock, the library releases it in the background and does
 * not report the result. NULL and a freed lease have no effect. In a forked child, nothing is
 * released.
 */
void fencelock_lease_free(fencelock_lease *lease);

/**
 * Reads the state of one name from the backend.
 *
 * @param client The client.
 * @param name UTF-8: the name of a lock.
 * @param[out] info To be freed with fencelock_info_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK; FENCELOCK_UNAVAILABLE, FENCELOCK_AUTH_FAILED, FENCELOCK_CONFLICT,
 * FENCELOCK_UNSUPPORTED, FENCELOCK_CLOSED, FENCELOCK_FORKED, FENCELOCK_INVALID_ARGUMENT.
 */
[[nodiscard]]
fencelock_code fencelock_inspect(fencelock_client *client,
                                 const char *name,
                                 fencelock_info **info,
                                 fencelock_error **err);

/**
 * Lists the locks in use that have this client's backend and prefix. This scans all keys, so use
 * it only for administration.
 *
 * @param client The client.
 * @param[out] list To be freed with fencelock_info_list_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return As fencelock_inspect().
 */
[[nodiscard]]
fencelock_code fencelock_list(fencelock_client *client,
                              fencelock_info_list **list,
                              fencelock_error **err);

/**
 * Revokes all leases of a name, and hands the lock to the next waiter. Use this function only in
 * emergencies, because the former holder keeps working alongside the next holder until it has
 * found out and stopped. This client's own leases of this name are lost at once, even if the call
 * fails.
 *
 * @param client The client.
 * @param name UTF-8: the name of a lock.
 * @param[out] ended True if the lock was held. You may pass NULL.
 * @param[out] err See fencelock_error.
 * @return As fencelock_inspect().
 */
[[nodiscard]]
fencelock_code fencelock_force_release(fencelock_client *client,
                                       const char *name,
                                       bool *ended,
                                       fencelock_error **err);

/**
 * Ends only the lease that fencelock_inspect() shows with this token: one permit, one reader, or
 * the exclusive holder. If that lease has already ended, the call changes nothing, so it spares a
 * successor and a cooldown. Otherwise it works like fencelock_force_release().
 *
 * @param client The client.
 * @param name UTF-8: the name of a lock.
 * @param token From fencelock_info_holder_token(). The 0 of a foreign holder is an invalid
 *        argument.
 * @param[out] ended False if the lease had already ended. You may pass NULL.
 * @param[out] err See fencelock_error.
 * @return As fencelock_inspect().
 */
[[nodiscard]]
fencelock_code fencelock_force_release_lease(fencelock_client *client,
                                             const char *name,
                                             uint64_t token,
                                             bool *ended,
                                             fencelock_error **err);

/**
 * Returns the number of locks in a list.
 */
[[nodiscard]] size_t fencelock_info_list_len(const fencelock_info_list *list);

/**
 * Returns one lock of a list, as a separate object that outlives the list.
 *
 * @param list The list.
 * @param index The zero-based index.
 * @return To be freed with fencelock_info_free(); NULL if the index is too high.
 */
[[nodiscard]]
fencelock_info *fencelock_info_list_get(const fencelock_info_list *list,
                                        size_t index);

/**
 * Frees a list. NULL and a freed list have no effect.
 */
void fencelock_info_list_free(fencelock_info_list *list);

/**
 * Returns the name of the lock.
 *
 * @return UTF-8, valid until the info is freed; NULL for an invalid info.
 */
[[nodiscard]] const char *fencelock_info_name(const fencelock_info *info);

/**
 * Returns the state of the lock. If there are several leases, this function and the next ones
 * describe the first lease.
 */
[[nodiscard]] fencelock_state fencelock_info_state(const fencelock_info *info);

/**
 * Returns the owner id of the holder, 32 hexadecimal digits; for a foreign holder, its value.
 *
 * @return UTF-8, valid until the info is freed; NULL if the lock is free.
 */
[[nodiscard]] const char *fencelock_info_owner(const fencelock_info *info);

/**
 * Returns the fencing token of the lease.
 *
 * @return 0 if there is none, as for a foreign holder.
 */
[[nodiscard]] uint64_t fencelock_info_token(const fencelock_info *info);

/**
 * Returns how long the lock has been held. On ZooKeeper, this includes the holder's wait.
 *
 * @return Milliseconds; -1 if the lock is free or the backend does not know.
 */
[[nodiscard]] int64_t fencelock_info_held_ms(const fencelock_info *info);

/**
 * Returns the time that the holder has left.
 *
 * @return Milliseconds; -1 if it has no limit, the lock is free, or the backend does not know
 * (ZooKeeper).
 */
[[nodiscard]] int64_t fencelock_info_ttl_left_ms(const fencelock_info *info);

/**
 * Returns the metadata of the holder.
 *
 * @return UTF-8, valid until the info is freed; NULL if there is none.
 */
[[nodiscard]] const char *fencelock_info_metadata(const fencelock_info *info);

/**
 * Returns the number of leases of the name.
 */
[[nodiscard]] size_t fencelock_info_holders_len(const fencelock_info *info);

/**
 * Returns the state of one lease.
 *
 * @param info The info.
 * @param index Zero-based, oldest first. The next functions use the same index.
 * @return FENCELOCK_STATE_FREE if there is no such lease.
 */
[[nodiscard]] fencelock_state fencelock_info_holder_state(const fencelock_info *info, size_t index);

/**
 * Returns the owner id of one lease, 32 hexadecimal digits; for a foreign holder, its value.
 *
 * @return UTF-8, valid until the info is freed; NULL if there is no such lease.
 */
[[nodiscard]] const char *fencelock_info_holder_owner(const fencelock_info *info, size_t index);

/**
 * Returns the fencing token of one lease.
 *
 * @return 0 if there is none, as for a foreign holder.
 */
[[nodiscard]] uint64_t fencelock_info_holder_token(const fencelock_info *info, size_t index);

/**
 * Returns the time since one lease was granted. On ZooKeeper, this includes the holder's wait.
 *
 * @return Milliseconds; -1 if there is no such lease or the backend does not know.
 */
[[nodiscard]] int64_t fencelock_info_holder_held_ms(const fencelock_info *info, size_t index);

/**
 * Returns the time that one lease has left.
 *
 * @return Milliseconds; -1 if it has no limit, there is no such lease, or the backend does not
 * know (ZooKeeper).
 */
[[nodiscard]] int64_t fencelock_info_holder_ttl_left_ms(const fencelock_info *info, size_t index);

/**
 * Returns the limit of one lease: the number of leases that may exist at the same time.
 *
 * @return 0 if the lease is shared, or there is no such lease.
 */
[[nodiscard]] uint32_t fencelock_info_holder_limit(const fencelock_info *info, size_t index);

/**
 * Returns the metadata of one lease.
 *
 * @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
 */
[[nodiscard]] const char *fencelock_info_holder_metadata(const fencelock_info *info, size_t index);

/**
 * Returns the trace context in which one lease was acquired, as a traceparent header.
 *
 * @return UTF-8, valid until the info is freed; NULL if there is none or no such lease.
 */
[[nodiscard]] const char *fencelock_info_holder_trace(const fencelock_info *info, size_t index);

/**
 * Returns the number of the server's waiters and of this client's local waiters.
 */
[[nodiscard]] size_t fencelock_info_queue_len(const fencelock_info *info);

/**
 * Returns the owner id of a waiter, 32 hexadecimal digits.
 *
 * @param info The info.
 * @param index The zero-based position in the queue.
 * @return Valid until the info is freed; NULL if there is no such waiter.
 */
[[nodiscard]] const char *fencelock_info_waiter_owner(const fencelock_info *info, size_t index);

/**
 * Returns how long a waiter has been waiting.
 *
 * @param info The info.
 * @param index The zero-based position in the queue.
 * @return Milliseconds; -1 if there is no such waiter.
 */
[[nodiscard]] int64_t fencelock_info_waiter_waiting_ms(const fencelock_info *info, size_t index);

/**
 * Returns the metadata of a waiter.
 *
 * @param info The info.
 * @param index The zero-based position in the queue.
 * @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
 */
[[nodiscard]] const char *fencelock_info_waiter_metadata(const fencelock_info *info, size_t index);

/**
 * Returns the trace context of a waiter, as a traceparent header.
 *
 * @return UTF-8, valid until the info is freed; NULL if there is none or no such waiter.
 */
[[nodiscard]] const char *fencelock_info_waiter_trace(const fencelock_info *info, size_t index);

/**
 * Frees an info. NULL and a freed info have no effect.
 */
void fencelock_info_free(fencelock_info *info);

/**
 * Returns the statistics of a client in this process since it connected: an array with an object
 * for each group of locks. No I/O.
 *
 * An object has group, waiting, held, expired, revoked, renewal_failures, use_time, and wait_time
 * by outcome: acquired, timeout, cancelled, unavailable. Times are arrays of buckets with up_to_ms
 * (null = no bound), count and sum_ms. Two fields concern the whole client: paused_time_ms, and
 * unprotected, which has a boolean for failover, restart, notice and handover.
 *
 * oldest_lease_age_ms is the age of the group's oldest lease, or 0 without one. It keeps rising if
 * a holder hangs.
 *
 * @param client The client.
 * @param[out] json To be freed with fencelock_json_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return FENCELOCK_OK, FENCELOCK_INVALID_ARGUMENT, FENCELOCK_FORKED.
 */
[[nodiscard]]
fencelock_code fencelock_stats(fencelock_client *client,
                               fencelock_json **json,
                               fencelock_error **err);

/**
 * Returns the deployment's guarantees, such as whether locks survive a restart, memory pressure or
 * a failover. The function queries the servers, some of which don't reveal all their settings.
 *
 * The JSON is an array of objects with subject, safety ("safe", "unknown" or "risk"), text and
 * remedy. The call also acquires a lock fencelock-doctor-ID as a test.
 *
 * @param client The client.
 * @param[out] json To be freed with fencelock_json_free(); NULL on failure.
 * @param[out] err See fencelock_error.
 * @return As fencelock_inspect().
 */
[[nodiscard]]
fencelock_code fencelock_guarantees(fencelock_client *client,
                                    fencelock_json **json,
                                    fencelock_error **err);

/**
 * Returns the string itself.
 *
 * @return UTF-8, valid until the JSON is freed; "" for NULL or a freed JSON.
 */
[[nodiscard]] const char *fencelock_json_text(const fencelock_json *json);

/**
 * Frees a JSON string. NULL and a freed string have no effect.
 */
void fencelock_json_free(fencelock_json *json);

/**
 * Sends the library's warnings to your function: lost leases, releases without a reply, bugs.
 * Without a function, they are dropped. All clients of the process share one function. A later
 * call replaces it, but the earlier function may still be running when that call returns.
 *
 * @param callback The function; NULL for none.
 * @param user_data Passed to the function unchanged. It must stay valid until the process ends.
 */
void fencelock_set_log(fencelock_log_callback callback, void *user_data);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif  /* FENCELOCK_H */
