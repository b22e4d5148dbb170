// Relays TCP on loopback with a round trip of about 1 ms. Prints its port, and ends with its input.
// It replies to each line of its input with the number of round trips so far, in which requests
// that are on their way together count as one.
// The test kit's proxy would take processor time from the locks, because it sleeps on threads.
//
// usage: link SERVER_PORT

#include <arpa/inet.h>
#include <err.h>
#include <netinet/tcp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/prctl.h>
#include <time.h>
#include <unistd.h>

// The delay in each direction. The relay itself takes the rest of the millisecond.
enum { DELAY_NS = 450000, SLOTS = 1024, MAX_SOCKETS = 65536 };

// The data on its way, from `head` to `tail`. A packet without bytes ends its direction.
static struct packet {
    long due, size, trip;
    int from;
    char bytes[16384];
} ring[SLOTS];
static long head, tail;
static int poller, peer[MAX_SOCKETS], has_ended[MAX_SOCKETS], is_client[MAX_SOCKETS];
// A request belongs to the trip after the latest one that has returned, and a reply to the trip of
// the last request that reached its socket.
static long trips, last_trip[MAX_SOCKETS];

static long now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec * 1000000000L + time.tv_nsec;
}

static void watch(int fd, int other) {
    if (fd < 0 || fd >= MAX_SOCKETS) errx(1, "too many connections");
    peer[fd] = other;
    has_ended[fd] = is_client[fd] = last_trip[fd] = 0;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &(int){1}, sizeof(int));
    epoll_ctl(poller, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.fd = fd}});
}

static void deliver(const struct packet *packet) {
    int to = peer[packet->from];
    if (packet->size > 0) {
        last_trip[to] = packet->trip;
        if (is_client[to] && packet->trip > trips) trips = packet->trip;
        send(to, packet->bytes, packet->size, MSG_NOSIGNAL);
    } else if (has_ended[to]) {
        close(to);
        close(packet->from);
    } else {
        has_ended[packet->from] = 1;
        shutdown(to, SHUT_WR);
    }
}

int main(int count, char **arguments) {
    if (count != 2) errx(2, "usage: link SERVER_PORT");
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    struct sockaddr *generic = (struct sockaddr *)&address;
    int listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, generic, sizeof address) || listen(listener, SOMAXCONN)) err(1, "listen");
    getsockname(listener, generic, &(socklen_t){sizeof address});
    dprintf(STDOUT_FILENO, "%d\n", ntohs(address.sin_port));
    address.sin_port = htons(atoi(arguments[1]));
    prctl(PR_SET_TIMERSLACK, 1L);
    poller = epoll_create1(0);
    watch(STDIN_FILENO, -1);
    watch(listener, -1);
    for (;;) {
        struct timespec left = {0};
        while (head < tail && (left.tv_nsec = ring[head % SLOTS].due - now()) <= 0) {
            deliver(&ring[head++ % SLOTS]);
        }
        struct epoll_event event;
        if (epoll_pwait2(poller, &event, 1, head < tail ? &left : NULL, NULL) < 1) continue;
        int fd = event.data.fd;
        if (fd == STDIN_FILENO) {
            char line[64];
            if (read(fd, line, sizeof line) <= 0) return 0;
            dprintf(STDOUT_FILENO, "%ld\n", trips);
        } else if (fd == listener) {
            int client = accept(listener, NULL, NULL), server = socket(AF_INET, SOCK_STREAM, 0);
            if (connect(server, generic, sizeof address)) err(1, "connect");
            watch(client, server);
            watch(server, client);
            is_client[client] = 1;
        } else if (tail - head < SLOTS) {
            struct packet *packet = &ring[tail++ % SLOTS];
            packet->due = now() + DELAY_NS;
            packet->from = fd;
            packet->trip = is_client[fd] ? trips + 1 : last_trip[fd];
            packet->size = read(fd, packet->bytes, sizeof packet->bytes);
            if (packet->size <= 0) epoll_ctl(poller, EPOLL_CTL_DEL, fd, NULL);
        }
    }
}
