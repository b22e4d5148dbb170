/* Counts to 1,000 in a file, together with all other programs that take the same lock.
 * FENCELOCK_URL says where the lock is kept. */
#include <err.h>
#include <fencelock.h>
#include <stdio.h>

/* Returns false once the count is complete. Without a lock, two programs would lose updates. */
static bool increment() {
    int count = 0;
    FILE *file = fopen("counter.txt", "r");
    if (file != nullptr && (fscanf(file, "%d", &count) != 1 || fclose(file) != 0))
        errx(1, "can't read counter.txt");
    if (count >= 1000)
        return false;
    file = fopen("counter.txt", "w");
    if (file == nullptr || fprintf(file, "%d", count + 1) < 0 || fclose(file) != 0)
        errx(1, "can't write counter.txt");
    return true;
}

int main() {
    fencelock_client *client;
    fencelock_lock *lock;
    fencelock_lease *lease;
    fencelock_error *error;
    if (fencelock_connect(nullptr, &client, &error) ||
        fencelock_lock_new(client, "counter", nullptr, &lock, &error))
        errx(1, "%s", fencelock_error_message(error));
    int share = 0;
    for (bool added = true; added; share += added) {
        if (fencelock_acquire(lock, 60000, &lease, &error)) /* milliseconds */
            errx(1, "%s", fencelock_error_message(error));
        added = increment();
        if (fencelock_release(lease, &error)) /* fails if the lock was lost meanwhile */
            errx(1, "%s", fencelock_error_message(error));
        fencelock_lease_free(lease);
    }
    fencelock_lock_free(lock);
    fencelock_client_free(client);
    printf("C counted %d\n", share);
}
