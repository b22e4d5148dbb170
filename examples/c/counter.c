/* Counts to 1,000 in a file, together with all other programs that take the same lock.
 * FENCELOCK_URL says where the lock is kept. */
#include <err.h>
#include <fencelock.h>
#include <stdio.h>

/* Returns 0 once the count is complete. Without a lock, two programs would lose updates. */
static int increment(void) {
    int count = 0;
    FILE *file = fopen("counter.txt", "r");
    if (file != NULL && (fscanf(file, "%d", &count) != 1 || fclose(file) != 0))
        errx(1, "can't read counter.txt");
    if (count >= 1000)
        return 0;
    file = fopen("counter.txt", "w");
    if (file == NULL || fprintf(file, "%d", count + 1) < 0 || fclose(file) != 0)
        errx(1, "can't write counter.txt");
    return 1;
}

int main(void) {
    fencelock_client *client;
    fencelock_lock *lock;
    fencelock_lease *lease;
    fencelock_error *error;
    if (fencelock_connect(NULL, &client, &error) ||
        fencelock_lock_new(client, "counter", NULL, &lock, &error))
        errx(1, "%s", fencelock_error_message(error));
    int share = 0;
    for (int added = 1; added; share += added) {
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
