/* Reads busy sockets in batches, and sends each batch's small writes together at its end.
 *
 * The event loop's transport still owns the descriptor. It gets every byte that the kernel does not take at once, so queueing and
 * backpressure are its own. agent/proxy/batched_socket.py decides when a socket is attached to the poller.
 */
#include "native.h"

#include <errno.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

enum {
    /* These two are the event loop's own limits. */
    EVENTS_MAX = 1024,
    READS_IN_A_ROW_MAX = 32,
    /* Half of the event loop's. Large bodies through a sidecar pair cost more CPU with both larger and smaller reads. */
    READ_BYTES = 128000,
    /* After a read of this size, the next goes straight into a bytes object. */
    LARGE_READ_BYTES = 32768,
    HELD_BYTES_MAX = 16384,
    /* Bounds the time for which a write is held. */
    EVENTS_PER_FLUSH = 64,
};

/* An epoll instance, which the event loop watches as one descriptor. A batch is one call of `poll`. */
typedef struct {
    PyObject_HEAD
    int fd;
    bool in_batch;
    PyObject *call_soon;
    PyObject *on_error; /* for exceptions from deferred callbacks */
    PyObject *watched;  /* a set, which keeps the sockets in the epoll instance alive */
    PyObject *holders;  /* a list of the sockets that hold a write */
    PyObject *deferred; /* a list of callbacks */
    char buffer[READ_BYTES];
} Poller;

typedef struct {
    PyObject_HEAD
    PyObject *owner;     /* has `on_eof` and `on_error` */
    PyObject *transport; /* the event loop's */
    PyObject *receiver;  /* is called with the bytes of each read */
    PyObject *held;      /* the bytes to send at the end of the batch, or NULL */
    Poller *poller;      /* NULL once detached */
    int fd;
    bool is_watched;
    bool has_backlog; /* the transport may have unsent bytes, or may have failed to send them */
    bool expects_large_read;
} Socket;

static PyTypeObject PollerType;

/* Interned method names. */
static struct {
    PyObject *write;
    PyObject *writelines;
    PyObject *is_closing;
    PyObject *get_write_buffer_size;
    PyObject *on_eof;
    PyObject *on_error;
} names;

/* -- errors */

static PyObject *take_exception(void) {
    PyObject *type, *value, *traceback;
    PyErr_Fetch(&type, &value, &traceback);
    PyErr_NormalizeException(&type, &value, &traceback);
    if (traceback != NULL) {
        PyException_SetTraceback(value, traceback);
    }
    Py_XDECREF(type);
    Py_XDECREF(traceback);
    return value;
}

/* Passes the current exception to the socket's owner, which ends the connection. */
static void fail_socket(Socket *self) {
    PyObject *error = take_exception();
    if (!discard_result(PyObject_CallMethodOneArg(self->owner, names.on_error, error))) {
        PyErr_WriteUnraisable(self->owner);
    }
    Py_DECREF(error);
}

static void report_callback_error(Poller *self) {
    PyObject *error = take_exception();
    if (!discard_result(PyObject_CallOneArg(self->on_error, error))) {
        PyErr_WriteUnraisable(self->on_error);
    }
    Py_DECREF(error);
}

/* Whether the last system call only has to be repeated later. */
static bool is_temporary_failure(void) {
    return errno == EAGAIN || errno == EINTR || errno == ENOBUFS;
}

/* -- a socket's state */

static void unwatch(Socket *self) {
    if (self->is_watched) {
        self->is_watched = false;
        epoll_ctl(self->poller->fd, EPOLL_CTL_DEL, self->fd, NULL);
        PySet_Discard(self->poller->watched, (PyObject *)self);
    }
}

static void detach(Socket *self) {
    unwatch(self);
    Py_CLEAR(self->held);
    Py_CLEAR(self->poller);
}

/* Returns 1 if the transport's method returns a true value, 0 if not, and -1 with an exception. */
static int query_transport(Socket *self, PyObject *name) {
    PyObject *result = PyObject_CallMethodNoArgs(self->transport, name);
    int is_true = result == NULL ? -1 : PyObject_IsTrue(result);
    Py_XDECREF(result);
    return is_true;
}

/* Finds out what became of the bytes that the transport was given. */
static bool review_backlog(Socket *self) {
    if (!self->has_backlog || self->poller == NULL) {
        return true;
    }
    int is_closing = query_transport(self, names.is_closing);
    if (is_closing != 0) {
        detach(self); /* its failed write consumed the socket's error, so a read would see an orderly end */
        return is_closing > 0;
    }
    int has_unsent = query_transport(self, names.get_write_buffer_size);
    self->has_backlog = has_unsent != 0;
    return has_unsent >= 0;
}

/* -- writing */

static bool pass_to_transport(Socket *self, PyObject *method, PyObject *data) {
    self->has_backlog = true;
    return discard_result(PyObject_CallMethodOneArg(self->transport, method, data));
}

/* The socket is attached, and has no backlog. */
static bool send_now(Socket *self, PyObject *data) {
    Py_ssize_t size = PyBytes_GET_SIZE(data);
    ssize_t sent = send(self->fd, PyBytes_AS_STRING(data), size, MSG_NOSIGNAL | MSG_DONTWAIT);
    if (sent == size) {
        return true;
    }
    if (sent < 0 && !is_temporary_failure()) {
        PyErr_SetFromErrno(PyExc_OSError);
        fail_socket(self);
        return true;
    }
    sent = Py_MAX(sent, 0);
    PyObject *rest = PyBytes_FromStringAndSize(PyBytes_AS_STRING(data) + sent, size - sent);
    bool is_passed = rest != NULL && pass_to_transport(self, names.write, rest);
    Py_XDECREF(rest);
    return is_passed;
}

static bool flush(Socket *self) {
    PyObject *held = self->held;
    if (held == NULL) {
        return true;
    }
    self->held = NULL;
    bool is_sent = send_now(self, held);
    Py_DECREF(held);
    return is_sent;
}

static bool hold(Socket *self, PyObject *data) {
    if (self->held != NULL) {
        PyBytes_Concat(&self->held, data);
        return self->held != NULL;
    }
    if (PyList_Append(self->poller->holders, (PyObject *)self) < 0) {
        return false;
    }
    self->held = Py_NewRef(data);
    return true;
}

/* Sends, holds or passes on the data, always behind earlier writes. */
static bool write_data(Socket *self, PyObject *data) {
    if (!review_backlog(self)) {
        return false;
    }
    Py_ssize_t room = HELD_BYTES_MAX - (self->held == NULL ? 0 : PyBytes_GET_SIZE(self->held));
    bool is_small = PyBytes_CheckExact(data) && PyBytes_GET_SIZE(data) > 0 && PyBytes_GET_SIZE(data) <= room;
    if (self->poller == NULL || self->has_backlog || !is_small) {
        return flush(self) && pass_to_transport(self, names.write, data);
    }
    if (self->poller->in_batch || self->held != NULL) {
        return hold(self, data);
    }
    return send_now(self, data);
}

/* -- reading */

/* Returns the bytes, which are empty at the end of input, or NULL. Without an exception, NULL means that there is nothing to read. */
static PyObject *receive(Socket *self) {
    Builder large = {0};
    char *buffer = self->expects_large_read ? builder_reserve(&large, READ_BYTES) : self->poller->buffer;
    if (buffer == NULL) {
        return NULL;
    }
    ssize_t size = recv(self->fd, buffer, READ_BYTES, MSG_DONTWAIT);
    if (size < 0) {
        if (!is_temporary_failure()) {
            PyErr_SetFromErrno(PyExc_OSError);
        }
        builder_clear(&large);
        return NULL;
    }
    self->expects_large_read = size >= LARGE_READ_BYTES;
    large.size = size;
    return large.bytes != NULL ? builder_finish(&large) : PyBytes_FromStringAndSize(buffer, size);
}

static bool deliver(Socket *self, PyObject *data) {
    if (PyBytes_GET_SIZE(data) == 0) {
        return discard_result(PyObject_CallMethodNoArgs(self->owner, names.on_eof));
    }
    PyObject *receiver = Py_NewRef(self->receiver != NULL ? self->receiver : Py_None); /* it may replace itself */
    bool is_handled = discard_result(PyObject_CallOneArg(receiver, data));
    Py_DECREF(receiver);
    return is_handled;
}

/* Reads until the kernel has no more, the protocol pauses, or other sockets are due. */
static bool read_ready(Socket *self) {
    for (int count = 0; count < READS_IN_A_ROW_MAX; count++) {
        if (!review_backlog(self)) {
            return false;
        }
        if (!self->is_watched) {
            return true;
        }
        PyObject *data = receive(self);
        if (data == NULL) {
            return !PyErr_Occurred();
        }
        Py_ssize_t size = PyBytes_GET_SIZE(data);
        bool is_handled = deliver(self, data);
        Py_DECREF(data);
        if (!is_handled || size < READ_BYTES) {
            return is_handled;
        }
    }
    return true;
}

/* -- Socket */

static PyObject *Socket_new(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    PyObject *poller, *transport, *owner;
    int fd;
    if (!PyArg_ParseTuple(args, "O!iOO", &PollerType, &poller, &fd, &transport, &owner)) {
        return NULL;
    }
    Socket *self = (Socket *)type->tp_alloc(type, 0);
    if (self == NULL) {
        return NULL;
    }
    self->owner = Py_NewRef(owner);
    self->transport = Py_NewRef(transport);
    self->poller = (Poller *)Py_NewRef(poller);
    self->fd = fd;
    self->has_backlog = true;
    return (PyObject *)self;
}

static int Socket_traverse(Socket *self, visitproc visit, void *arg) {
    Py_VISIT(self->owner);
    Py_VISIT(self->transport);
    Py_VISIT(self->receiver);
    Py_VISIT(self->poller);
    return 0;
}

static int Socket_clear(Socket *self) {
    detach(self);
    Py_SETREF(self->owner, Py_NewRef(Py_None));
    Py_SETREF(self->transport, Py_NewRef(Py_None));
    Py_CLEAR(self->receiver);
    return 0;
}

static void Socket_dealloc(Socket *self) {
    PyObject_GC_UnTrack(self);
    Py_XDECREF(self->held);
    Py_XDECREF(self->poller);
    Py_XDECREF(self->owner);
    Py_XDECREF(self->transport);
    Py_XDECREF(self->receiver);
    Py_TYPE(self)->tp_free(self);
}

static PyObject *Socket_write(Socket *self, PyObject *data) {
    return none_if(write_data(self, data));
}

static PyObject *Socket_writelines(Socket *self, PyObject *pieces) {
    return none_if(flush(self) && pass_to_transport(self, names.writelines, pieces));
}

static PyObject *Socket_flush(Socket *self, PyObject *unused) {
    return none_if(flush(self));
}

static PyObject *Socket_detach(Socket *self, PyObject *unused) {
    detach(self);
    Py_RETURN_NONE;
}

static PyObject *Socket_watch(Socket *self, PyObject *unused) {
    if (self->poller == NULL || self->is_watched) {
        return PyBool_FromLong(self->is_watched);
    }
    if (PySet_Add(self->poller->watched, (PyObject *)self) < 0) {
        return NULL;
    }
    struct epoll_event event = {.events = EPOLLIN, .data.ptr = self};
    self->is_watched = epoll_ctl(self->poller->fd, EPOLL_CTL_ADD, self->fd, &event) == 0;
    if (!self->is_watched) {
        PySet_Discard(self->poller->watched, (PyObject *)self);
    }
    return PyBool_FromLong(self->is_watched);
}

static PyObject *Socket_unwatch(Socket *self, PyObject *unused) {
    unwatch(self);
    Py_RETURN_NONE;
}

static PyMethodDef Socket_methods[] = {
    {"detach", (PyCFunction)Socket_detach, METH_NOARGS},
    {"watch", (PyCFunction)Socket_watch, METH_NOARGS},
    {"unwatch", (PyCFunction)Socket_unwatch, METH_NOARGS},
    {"write", (PyCFunction)Socket_write, METH_O},
    {"writelines", (PyCFunction)Socket_writelines, METH_O},
    {"flush", (PyCFunction)Socket_flush, METH_NOARGS},
    {NULL},
};

static PyMemberDef Socket_members[] = {
    {"receiver", T_OBJECT, offsetof(Socket, receiver), 0},
    {"is_watched", T_BOOL, offsetof(Socket, is_watched), READONLY},
    {NULL},
};

static PyTypeObject SocketType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "agent.native._native.Socket",
    .tp_basicsize = sizeof(Socket),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .tp_new = Socket_new,
    .tp_traverse = (traverseproc)Socket_traverse,
    .tp_clear = (inquiry)Socket_clear,
    .tp_dealloc = (destructor)Socket_dealloc,
    .tp_methods = Socket_methods,
    .tp_members = Socket_members,
};

/* -- Poller */

static void flush_holders(Poller *self) {
    /* A flush may call a protocol, which may add to the list. */
    for (Py_ssize_t index = 0; index < PyList_GET_SIZE(self->holders); index++) {
        Socket *socket = (Socket *)PyList_GET_ITEM(self->holders, index);
        if (!flush(socket)) {
            fail_socket(socket);
        }
    }
    PyList_SetSlice(self->holders, 0, PY_SSIZE_T_MAX, NULL);
}

static void run_deferred(Poller *self) {
    for (Py_ssize_t index = 0; index < PyList_GET_SIZE(self->deferred); index++) {
        if (!discard_result(PyObject_CallNoArgs(PyList_GET_ITEM(self->deferred, index)))) {
            report_callback_error(self);
        }
    }
    PyList_SetSlice(self->deferred, 0, PY_SSIZE_T_MAX, NULL);
}

static PyObject *Poller_poll(Poller *self, PyObject *unused) {
    struct epoll_event events[EVENTS_MAX];
    int count = epoll_wait(self->fd, events, EVENTS_MAX, 0);
    for (int index = 0; index < count; index++) {
        Py_INCREF((PyObject *)events[index].data.ptr); /* one socket's protocol may close another */
    }
    self->in_batch = true;
    for (int index = 0; index < count; index++) {
        Socket *socket = events[index].data.ptr;
        if (!read_ready(socket)) {
            fail_socket(socket);
        }
        Py_DECREF(socket);
        if ((index + 1) % EVENTS_PER_FLUSH == 0) {
            flush_holders(self);
        }
    }
    self->in_batch = false;
    flush_holders(self);
    run_deferred(self);
    Py_RETURN_NONE;
}

static PyObject *Poller_defer(Poller *self, PyObject *callback) {
    if (self->in_batch) {
        return none_if(PyList_Append(self->deferred, callback) == 0);
    }
    return none_if(discard_result(PyObject_CallOneArg(self->call_soon, callback)));
}

static PyObject *Poller_new(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    PyObject *call_soon, *on_error;
    if (!PyArg_ParseTuple(args, "OO", &call_soon, &on_error)) {
        return NULL;
    }
    int fd = epoll_create1(EPOLL_CLOEXEC);
    if (fd < 0) {
        return PyErr_SetFromErrno(PyExc_OSError);
    }
    Poller *self = (Poller *)type->tp_alloc(type, 0);
    if (self == NULL) {
        close(fd);
        return NULL;
    }
    self->fd = fd;
    self->call_soon = Py_NewRef(call_soon);
    self->on_error = Py_NewRef(on_error);
    self->watched = PySet_New(NULL);
    self->holders = PyList_New(0);
    self->deferred = PyList_New(0);
    if (self->watched == NULL || self->holders == NULL || self->deferred == NULL) {
        Py_CLEAR(self);
    }
    return (PyObject *)self;
}

/* There is no tp_clear: the sockets and containers break every cycle. */
static int Poller_traverse(Poller *self, visitproc visit, void *arg) {
    Py_VISIT(self->call_soon);
    Py_VISIT(self->on_error);
    Py_VISIT(self->watched);
    Py_VISIT(self->holders);
    Py_VISIT(self->deferred);
    return 0;
}

static void Poller_dealloc(Poller *self) {
    PyObject_GC_UnTrack(self);
    close(self->fd);
    Py_XDECREF(self->call_soon);
    Py_XDECREF(self->on_error);
    Py_XDECREF(self->watched);
    Py_XDECREF(self->holders);
    Py_XDECREF(self->deferred);
    Py_TYPE(self)->tp_free(self);
}

static PyMethodDef Poller_methods[] = {
    {"poll", (PyCFunction)Poller_poll, METH_NOARGS},
    {"defer", (PyCFunction)Poller_defer, METH_O},
    {NULL},
};

static PyMemberDef Poller_members[] = {
    {"fd", T_INT, offsetof(Poller, fd), READONLY},
    {NULL},
};

static PyTypeObject PollerType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "agent.native._native.Poller",
    .tp_basicsize = sizeof(Poller),
    .tp_flags = Py_TPFLAGS_DEFAULT | Py_TPFLAGS_HAVE_GC,
    .tp_new = Poller_new,
    .tp_traverse = (traverseproc)Poller_traverse,
    .tp_dealloc = (destructor)Poller_dealloc,
    .tp_methods = Poller_methods,
    .tp_members = Poller_members,
};

#define INTERN(name) (names.name = PyUnicode_InternFromString(#name))

int add_sockets(PyObject *module) {
    bool has_names = INTERN(write) && INTERN(writelines) && INTERN(is_closing) && INTERN(get_write_buffer_size);
    has_names = has_names && INTERN(on_eof) && INTERN(on_error);
    if (!has_names || PyModule_AddType(module, &PollerType) < 0) {
        return -1;
    }
    return PyModule_AddType(module, &SocketType);
}
