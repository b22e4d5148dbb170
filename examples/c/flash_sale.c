/* Eight workers sell out a product. FENCELOCK_URL says where the lock is kept. */
#include <fencelock.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

constexpr int STOCK = 100;
constexpr int WORKERS = 8;

/* Stands for your database. Each statement is atomic, but a read and a later write are not. */
static struct {
    pthread_mutex_t mutex;
    int stock, orders;
    uint64_t highest_token;
} database = {.mutex = PTHREAD_MUTEX_INITIALIZER, .stock = STOCK};

/* Returns the stock. From now on, the database rejects the orders of earlier holders. */
static int read_stock(uint64_t token) {
    pthread_mutex_lock(&database.mutex);
    if (token > database.highest_token)
        database.highest_token = token;
    int stock = database.stock;
    pthread_mutex_unlock(&database.mutex);
    return stock;
}

/* Stores an order and the new stock, unless the database has seen a newer holder's token. */
static void write_order(uint64_t token, int stock) {
    pthread_mutex_lock(&database.mutex);
    if (token >= database.highest_token) {
        database.stock = stock;
        database.orders++;
    }
    pthread_mutex_unlock(&database.mutex);
}

[[noreturn]] static void fail(const fencelock_error *err) {
    fprintf(stderr, "flash_sale: %s\n", fencelock_error_message(err));
    exit(EXIT_FAILURE);
}

/* Returns false if the product is sold out. */
static bool sell_one_unit(fencelock_lock *lock) {
    fencelock_lease *lease;
    fencelock_error *err;
    if (fencelock_acquire(lock, 30000, &lease, &err) != FENCELOCK_OK)
        fail(err);
    /* A pause of this process can outlast the lease, so each statement carries the token. */
    uint64_t token = fencelock_lease_token(lease);
    int stock = read_stock(token);
    usleep(1000); /* your work, such as the payment */
    if (stock > 0)
        write_order(token, stock - 1);
    if (fencelock_release(lease, &err) != FENCELOCK_OK)
        fail(err);
    fencelock_lease_free(lease);
    return stock > 0;
}

static void *sell_until_sold_out(void *lock) {
    while (sell_one_unit(lock))
        continue;
    return nullptr;
}

int main() {
    fencelock_client *client;
    fencelock_lock *lock;
    fencelock_error *err;
    if (fencelock_connect(nullptr, &client, &err) != FENCELOCK_OK ||
        fencelock_lock_new(client, "product/123", nullptr, &lock, &err) != FENCELOCK_OK)
        fail(err);

    pthread_t workers[WORKERS];
    for (int i = 0; i < WORKERS; i++)
        if (pthread_create(&workers[i], nullptr, sell_until_sold_out, lock) != 0)
            return EXIT_FAILURE;
    for (int i = 0; i < WORKERS; i++)
        pthread_join(workers[i], nullptr);
    fencelock_lock_free(lock);
    fencelock_client_free(client);

    printf("sold %d of %d units\n", database.orders, STOCK);
    return database.orders == STOCK ? EXIT_SUCCESS : EXIT_FAILURE;
}
