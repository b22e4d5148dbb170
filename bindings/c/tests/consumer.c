/* A user's program in C23 and C++23, which uses the installed library. */
#include <fencelock.h>
#include <stdio.h>
#include <string.h>

#if __STDC_VERSION__ < 202311L && __cplusplus < 202302L
#error "the package must select C23 or C++23"
#endif

static_assert(FENCELOCK_OK == 0, "0 is success");

static void done(fencelock_code, fencelock_lease *lease, fencelock_error *err, void *) {
    fencelock_error_free(err);
    fencelock_lease_free(lease);
}

int main() {
    fencelock_client *client = nullptr;
    fencelock_lock *lock = nullptr;
    fencelock_lease *lease = nullptr;
    fencelock_error *err = nullptr;

    if (fencelock_connect("memory:", &client, &err) == FENCELOCK_OK &&
        fencelock_lock_new(client, "orders/42", nullptr, &lock, &err) == FENCELOCK_OK &&
        fencelock_acquire(lock, 5000, &lease, &err) == FENCELOCK_OK &&
        fencelock_acquire_async(lock, 5000, done, nullptr, nullptr, &err) == FENCELOCK_OK) {
        if (fencelock_lease_token(lease) == 0 || fencelock_release(lease, &err) != FENCELOCK_OK)
            return 1;
    }
    bool failed = err != nullptr || strcmp(fencelock_version(), FENCELOCK_VERSION) != 0;
    if (err != nullptr)
        fprintf(stderr, "%s\n", fencelock_error_message(err));
    fencelock_error_free(err);
    fencelock_lease_free(lease);
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    return failed;
}
