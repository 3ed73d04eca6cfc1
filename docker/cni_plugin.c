/* A chained CNI plugin. It hands a new pod's network namespace to `pilotfish node-plugin`, which adds the redirect rules.
 *
 * It is a static program because it runs on the node, which may have neither Python nor a shell. It holds no credentials, and
 * it never fails a pod: if the daemon is away, the pod's init container waits until the daemon has caught up.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/time.h>
#include <sys/un.h>
#include <unistd.h>

#ifndef DAEMON_SOCKET
#define DAEMON_SOCKET "/run/pilotfish-node/plugin.sock"
#endif
#define RULES_ANNOTATION "pilotfish.io/redirect-rules"
#define TIMEOUT_S 5

/* The text of a JSON value. It is empty if the value is absent. */
struct json {
    const char *start;
    const char *end;
};

static const char *skip_space(const char *at) {
    return at + strspn(at, " \t\r\n");
}

/* Returns the comma, colon or bracket that follows a key or a value. */
static const char *skip_value(const char *at) {
    int depth = 0;
    int in_string = 0;
    for (; *at; at++) {
        if (in_string) {
            if (*at == '\\' && at[1])
                at++;
            else if (*at == '"')
                in_string = 0;
        } else if (*at == '"') {
            in_string = 1;
        } else if (depth == 0 && strchr(",:]}", *at)) {
            break;
        } else if (strchr("[{", *at)) {
            depth++;
        } else if (strchr("]}", *at)) {
            depth--;
        }
    }
    return at;
}

/* Looks a key up in an object. */
static struct json member(struct json object, const char *key) {
    const struct json absent = {"", ""};
    size_t length = strlen(key);
    const char *at = skip_space(object.start);
    if (*at != '{')
        return absent;
    do {
        const char *name = skip_space(at + 1);
        const char *colon = skip_value(name);
        if (*name != '"' || *colon != ':')
            return absent;
        at = skip_value(colon + 1);
        if (strncmp(name + 1, key, length) == 0 && name[length + 1] == '"')
            return (struct json){skip_space(colon + 1), at};
    } while (*at == ',');
    return absent;
}

/* Sends the annotation, still as a JSON string, with the namespace's descriptor. The daemon closes the connection when it is done. */
static void request_rules(struct json rules, const char *namespace_path) {
    const struct sockaddr_un address = {.sun_family = AF_UNIX, .sun_path = DAEMON_SOCKET};
    const struct timeval timeout = {.tv_sec = TIMEOUT_S};
    int namespace = open(namespace_path, O_RDONLY);
    int connection = socket(AF_UNIX, SOCK_SEQPACKET, 0);
    setsockopt(connection, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    setsockopt(connection, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    if (namespace < 0 || connect(connection, (const struct sockaddr *)&address, sizeof address) != 0)
        return;

    _Alignas(struct cmsghdr) char control[CMSG_SPACE(sizeof namespace)] = {0};
    struct iovec body = {.iov_base = (void *)rules.start, .iov_len = rules.end - rules.start};
    struct msghdr message = {.msg_iov = &body, .msg_iovlen = 1, .msg_control = control, .msg_controllen = sizeof control};
    struct cmsghdr *header = CMSG_FIRSTHDR(&message);
    header->cmsg_level = SOL_SOCKET;
    header->cmsg_type = SCM_RIGHTS;
    header->cmsg_len = CMSG_LEN(sizeof namespace);
    memcpy(CMSG_DATA(header), &namespace, sizeof namespace);
    char reply;
    if (sendmsg(connection, &message, MSG_NOSIGNAL) >= 0)
        recv(connection, &reply, 1, 0);
}

static void add(struct json config) {
    struct json annotations = member(member(config, "runtimeConfig"), "io.kubernetes.cri.pod-annotations");
    struct json rules = member(annotations, RULES_ANNOTATION);
    const char *namespace_path = getenv("CNI_NETNS");
    if (*rules.start && namespace_path)
        request_rules(rules, namespace_path);

    struct json result = member(config, "prevResult");
    if (*result.start)
        fwrite(result.start, 1, result.end - result.start, stdout);
    else
        puts("{}");
}

int main(void) {
    const char *command = getenv("CNI_COMMAND");
    if (!command || strcmp(command, "VERSION") == 0) {
        puts("{\"cniVersion\":\"1.1.0\",\"supportedVersions\":[\"0.3.0\",\"0.3.1\",\"0.4.0\",\"1.0.0\",\"1.1.0\"]}");
        return 0;
    }
    char *input = NULL;
    size_t capacity = 0;
    ssize_t length = getdelim(&input, &capacity, '\0', stdin);
    /* The other commands have nothing to do, because the rules end with the namespace. */
    if (length > 0 && strcmp(command, "ADD") == 0)
        add((struct json){input, input + length});
    return 0;
}
