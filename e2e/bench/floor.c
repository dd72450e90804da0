// The simplest TCP relay: one epoll event, one read and one write per message, without parsing, timeouts or metrics.
// Its CPU time is the floor for any proxy that uses these system calls.
//
//   floor PORT BACKEND_PORT THREADS      both ports are on 127.0.0.1
//
// Writes block, and either side's end of stream closes both. It therefore only suits request-response traffic.
#include <arpa/inet.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum { BUFFER_SIZE = 65536, MAX_EVENTS = 256, BACKLOG = 1024 };

// An event's data holds the readable socket in its upper half, and the socket to write to in its lower half.
static const uint64_t LISTENER = UINT64_MAX;
static const uint64_t CLOSED = UINT64_MAX - 1;
static const int ON = 1;

static struct sockaddr_in listen_address;
static struct sockaddr_in backend_address;

static int check(int result, const char *operation) {
  if (result < 0) {
    perror(operation);
    exit(1);
  }
  return result;
}

static struct sockaddr_in loopback(const char *port) {
  return (struct sockaddr_in){
      .sin_family = AF_INET, .sin_port = htons(atoi(port)), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

static uint64_t direction(int source, int sink) { return (uint64_t)source << 32 | (uint32_t)sink; }

// Accepted sockets inherit TCP_NODELAY from the listener.
static int open_socket(void) {
  int fd = check(socket(AF_INET, SOCK_STREAM, 0), "socket");
  check(setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &ON, sizeof ON), "TCP_NODELAY");
  return fd;
}

static void watch(int epoll, int fd, uint64_t data) {
  check(epoll_ctl(epoll, EPOLL_CTL_ADD, fd, &(struct epoll_event){EPOLLIN, {.u64 = data}}), "epoll_ctl");
}

static void accept_client(int epoll, int listener) {
  int client = check(accept(listener, NULL, NULL), "accept");
  int backend = open_socket();
  check(connect(backend, (struct sockaddr *)&backend_address, sizeof backend_address), "connect");
  watch(epoll, client, direction(client, backend));
  watch(epoll, backend, direction(backend, client));
}

static void *serve(void *unused) {
  char buffer[BUFFER_SIZE];
  struct epoll_event events[MAX_EVENTS];
  int epoll = check(epoll_create1(0), "epoll_create1");
  int listener = open_socket();
  check(setsockopt(listener, SOL_SOCKET, SO_REUSEPORT, &ON, sizeof ON), "SO_REUSEPORT");
  check(bind(listener, (struct sockaddr *)&listen_address, sizeof listen_address), "bind");
  check(listen(listener, BACKLOG), "listen");
  watch(epoll, listener, LISTENER);
  for (;;) {
    int count = epoll_wait(epoll, events, MAX_EVENTS, -1);
    for (int i = 0; i < count; i++) {
      uint64_t data = events[i].data.u64;
      if (data == LISTENER) accept_client(epoll, listener);
      if (data == LISTENER || data == CLOSED) continue;
      int source = data >> 32;
      int sink = (uint32_t)data;
      ssize_t length = recv(source, buffer, sizeof buffer, 0);
      if (length > 0 && send(sink, buffer, length, MSG_NOSIGNAL) == length) continue;
      close(source);
      close(sink);
      // A new connection may reuse these descriptors before the rest of the batch is handled.
      for (int later = i + 1; later < count; later++)
        if (events[later].data.u64 == direction(sink, source)) events[later].data.u64 = CLOSED;
    }
  }
  return unused;
}

int main(int argc, char **argv) {
  if (argc != 4) {
    fputs("usage: floor PORT BACKEND_PORT THREADS\n", stderr);
    return 2;
  }
  listen_address = loopback(argv[1]);
  backend_address = loopback(argv[2]);
  for (int started = 1; started < atoi(argv[3]); started++) {
    pthread_t thread;
    if (pthread_create(&thread, NULL, serve, NULL)) {
      fputs("failed to start a thread\n", stderr);
      return 1;
    }
  }
  serve(NULL);
}
