/* A TCP proxy on loopback that delays each round trip of its clients: proxy HOST PORT MICROSECONDS

   It prints its own port, and then answers each input line with a number. It exits when its input ends.

   r          the round trips so far. One begins when a client first sends data, or sends after receiving some.
   s          the statements that PostgreSQL has completed so far on unencrypted connections.
   d NUMBER   the delay, after changing it to this number of microseconds. */
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>
#ifdef __linux__
#include <sys/prctl.h>
#endif

struct link {
    int client, server;
    atomic_bool is_answered;
};

/* A message from PostgreSQL: one byte for its type, four for the length of the rest including them, and a body. */
struct message {
    unsigned char start[16];
    size_t received;
};

static struct addrinfo *upstream;
static int listener;
static atomic_int delay;
static atomic_long round_trips, statements;

static void fail(const char *action) {
    perror(action);
    exit(1);
}

static pthread_t start(void *(*function)(void *), void *argument) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, function, argument)) fail("pthread_create");
    return thread;
}

/* Whether the message is a CommandComplete, other than for transaction control or a session's set-up. */
static int completes_statement(const struct message *message) {
    static const char *ignored[] = {"BEGIN", "COMMIT", "ROLLBACK", "SET", "PREPARE", "DEALLOCATE", NULL};
    for (const char **tag = ignored; *tag; tag++)
        if (!memcmp(message->start + 5, *tag, strlen(*tag))) return 0;
    return message->start[0] == 'C';
}

/* A message may span several calls. */
static void count_statements(struct message *message, const char *data, size_t size) {
    for (size_t index = 0; index < size; index++) {
        if (message->received < sizeof message->start) message->start[message->received] = data[index];
        uint32_t length;
        memcpy(&length, message->start + 1, sizeof length);
        if (++message->received >= 5 && message->received > ntohl(length)) {
            statements += completes_statement(message);
            *message = (struct message){0};
        }
    }
}

static void *forward_replies(void *argument) {
    struct link *link = argument;
    struct message message = {0};
    char buffer[65536];
    ssize_t size;
    while ((size = recv(link->server, buffer, sizeof buffer, 0)) > 0) {
        link->is_answered = 1;
        count_statements(&message, buffer, size);
        if (send(link->client, buffer, size, 0) != size) break;
    }
    shutdown(link->client, SHUT_RDWR);
    return NULL;
}

static void forward_requests(struct link *link) {
    char buffer[65536];
    /* The data is read after the delay, so that pipelined requests share one round trip. */
    while (recv(link->client, buffer, 1, MSG_PEEK) > 0) {
        if (atomic_exchange(&link->is_answered, 0)) {
            round_trips++;
            usleep(delay);
        }
        ssize_t size = recv(link->client, buffer, sizeof buffer, 0);
        if (size <= 0 || send(link->server, buffer, size, 0) != size) break;
    }
    shutdown(link->server, SHUT_RDWR);
}

static void *serve(void *client) {
    struct link link = {(int)(long)client, socket(AF_INET, SOCK_STREAM, 0), 1};
    int enabled = 1;
    setsockopt(link.client, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);
    setsockopt(link.server, IPPROTO_TCP, TCP_NODELAY, &enabled, sizeof enabled);
    if (connect(link.server, upstream->ai_addr, upstream->ai_addrlen) == 0) {
        pthread_t replies = start(forward_replies, &link);
        forward_requests(&link);
        pthread_join(replies, NULL);
    }
    close(link.client);
    close(link.server);
    return NULL;
}

static void *accept_clients(void *unused) {
    long client;
    while ((client = accept(listener, NULL, NULL)) >= 0) pthread_detach(start(serve, (void *)client));
    fail("accept");
    return unused;
}

int main(int count, char **arguments) {
    struct addrinfo hints = {.ai_family = AF_INET, .ai_socktype = SOCK_STREAM};
    if (count != 4 || getaddrinfo(arguments[1], arguments[2], &hints, &upstream)) return 2;
    delay = atoi(arguments[3]);
    signal(SIGPIPE, SIG_IGN);
#ifdef __linux__
    prctl(PR_SET_TIMERSLACK, 1000); /* By default, each sleep may take 50 microseconds longer. */
#endif
    struct sockaddr_in address = {.sin_family = AF_INET, .sin_addr = {htonl(INADDR_LOOPBACK)}};
    socklen_t length = sizeof address;
    listener = socket(AF_INET, SOCK_STREAM, 0);
    if (bind(listener, (struct sockaddr *)&address, length) || listen(listener, SOMAXCONN)) fail("listen");
    getsockname(listener, (struct sockaddr *)&address, &length);
    start(accept_clients, NULL);
    setvbuf(stdout, NULL, _IOLBF, 0);
    printf("%d\n", ntohs(address.sin_port));
    char line[32];
    while (fgets(line, sizeof line, stdin)) {
        if (line[0] == 'r') printf("%ld\n", (long)round_trips);
        if (line[0] == 's') printf("%ld\n", (long)statements);
        if (line[0] == 'd') printf("%d\n", delay = atoi(line + 1));
    }
    return 0;
}
