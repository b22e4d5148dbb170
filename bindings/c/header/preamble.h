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
