/* The Http2Engine type: its lifetime, errors, flow control and control frames. */
#include "http2.h"

#include <sys/random.h>

Library nghttp2;
PyObject *unindexed_type;
static PyObject *error_type;
static Callbacks *callbacks;

#define SYMBOL(result, name, parameters) {"nghttp2_" #name, &nghttp2.name},
static const Symbol symbols[] = {NGHTTP2_FUNCTIONS(SYMBOL){NULL}};

/* -- errors */

PyObject *refuse(const char *message) {
    PyErr_SetString(error_type, message);
    return NULL;
}

/* After a fatal error, the library allows nothing but deleting the session. */
static void fail(Engine *self) {
    nghttp2.session_del(self->session);
    self->session = NULL;
    drop_fields(self);
    PyDict_Clear(self->bodies);
    self->queued = 0;
}

PyObject *check(Engine *self, ptrdiff_t result) {
    if (result >= 0) {
        Py_RETURN_NONE;
    }
    if (result < ERR_FATAL) {
        fail(self);
    }
    if (!PyErr_Occurred()) {
        PyErr_Format(error_type, "HTTP/2 engine error: %s", nghttp2.strerror((int)result));
    }
    return NULL;
}

bool require_open(Engine *self) {
    if (self->session == NULL || self->is_closed) {
        refuse("the HTTP/2 connection has ended");
        return false;
    }
    return true;
}

bool require_stream(Engine *self, int32_t stream_id) {
    if (nghttp2.session_get_stream_local_close(self->session, stream_id) < 0) {
        refuse("the stream does not exist");
        return false;
    }
    return true;
}

int callback_result(bool is_successful) {
    return is_successful ? 0 : ERR_CALLBACK_FAILURE;
}

bool read_number(PyObject *object, int32_t *number) {
    long value = PyLong_AsLong(object);
    if (value < 0 || value > INT32_MAX) {
        if (!PyErr_Occurred()) {
            PyErr_Format(PyExc_ValueError, "found %ld, expected a number of 31 bits", value);
        }
        return false;
    }
    *number = (int32_t)value;
    return true;
}

bool begin_call(Engine *self, PyObject *const *args, Py_ssize_t count, Py_ssize_t expected, int32_t *stream_id) {
    return check_argument_count(count, expected) && read_number(args[0], stream_id) && require_open(self);
}

/* -- flow control and control frames */

static PyObject *Engine_acknowledge(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t size, stream_id;
    if (!check_argument_count(count, 2) || !read_number(args[0], &size) || !read_number(args[1], &stream_id) || !require_open(self)) {
        return NULL;
    }
    return check(self, nghttp2.session_consume(self->session, stream_id, size));
}

static PyObject *Engine_set_window(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t stream_id, size;
    if (!begin_call(self, args, count, 2, &stream_id) || !read_number(args[1], &size)) {
        return NULL;
    }
    if (stream_id != 0 && !require_stream(self, stream_id)) {
        return NULL;
    }
    return check(self, nghttp2.session_set_local_window_size(self->session, 0, stream_id, size));
}

static PyObject *Engine_has_credit(Engine *self, PyObject *key) {
    int32_t stream_id;
    if (!read_number(key, &stream_id)) {
        return NULL;
    }
    if (self->session == NULL || self->is_closed || nghttp2.session_get_remote_window_size(self->session) <= 0) {
        Py_RETURN_FALSE;
    }
    return PyBool_FromLong(nghttp2.session_get_stream_remote_window_size(self->session, stream_id) > 0);
}

static PyObject *Engine_wants_write(Engine *self, PyObject *unused) {
    return PyBool_FromLong(self->session != NULL && nghttp2.session_want_write(self->session));
}

static PyObject *Engine_reset(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t stream_id, error_code;
    if (!begin_call(self, args, count, 2, &stream_id) || !read_number(args[1], &error_code)) {
        return NULL;
    }
    return check(self, nghttp2.submit_rst_stream(self->session, 0, stream_id, error_code));
}

static PyObject *Engine_send_empty_settings(Engine *self, PyObject *unused) {
    return require_open(self) ? check(self, nghttp2.submit_settings(self->session, 0, NULL, 0)) : NULL;
}

static PyObject *Engine_send_ping(Engine *self, PyObject *unused) {
    return require_open(self) ? check(self, nghttp2.submit_ping(self->session, 0, NULL)) : NULL;
}

static PyObject *Engine_send_shutdown_notice(Engine *self, PyObject *unused) {
    return require_open(self) ? check(self, nghttp2.submit_shutdown_notice(self->session)) : NULL;
}

static PyObject *Engine_send_goaway(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t last_stream_id;
    if (!begin_call(self, args, count, 1, &last_stream_id)) {
        return NULL;
    }
    return check(self, nghttp2.submit_goaway(self->session, 0, last_stream_id, 0, NULL, 0));
}

/* -- Engine */

typedef struct {
    int is_server;
    int streams_max;
    Py_ssize_t header_bytes_max;
    unsigned long long resets_burst;
    unsigned long long resets_per_s;
} Limits;

static int open_session(Engine *self, const Limits *limits) {
    Options *options;
    int result = nghttp2.option_new(&options);
    if (result < 0) {
        return result;
    }
    nghttp2.option_set_no_auto_window_update(options, 1);
    nghttp2.option_set_no_rfc9113_leading_and_trailing_ws_validation(options, 1);
    nghttp2.option_set_max_send_header_block_length(options, limits->header_bytes_max);
    nghttp2.option_set_max_continuations(options, limits->header_bytes_max / FRAME_BYTES);
    nghttp2.option_set_stream_reset_rate_limit(options, limits->resets_burst, limits->resets_per_s);
    Session *session;
    if (limits->is_server) {
        result = nghttp2.session_server_new2(&session, callbacks, self, options);
    } else {
        result = nghttp2.session_client_new2(&session, callbacks, self, options);
    }
    nghttp2.option_del(options);
    if (result < 0) {
        return result;
    }
    self->session = session;
    Setting for_server = {SETTING_MAX_CONCURRENT_STREAMS, limits->streams_max};
    Setting for_client = {SETTING_ENABLE_PUSH, 0};
    return nghttp2.submit_settings(session, 0, limits->is_server ? &for_server : &for_client, 1);
}

static PyObject *Engine_new(PyTypeObject *type, PyObject *args, PyObject *keywords) {
    Limits limits;
    if (!PyArg_ParseTuple(
            args, "pinKK", &limits.is_server, &limits.streams_max, &limits.header_bytes_max, &limits.resets_burst, &limits.resets_per_s
        )) {
        return NULL;
    }
    if (callbacks == NULL) {
        PyErr_SetString(PyExc_RuntimeError, "call link_nghttp2 first");
        return NULL;
    }
    Engine *self = (Engine *)type->tp_alloc(type, 0);
    if (self == NULL) {
        return NULL;
    }
    self->header_bytes_max = limits.header_bytes_max;
    self->events = PyList_New(0);
    self->fields = PyList_New(0);
    self->bodies = PyDict_New();
    if (self->events != NULL && self->fields != NULL && self->bodies != NULL) {
        int result = open_session(self, &limits);
        if (result == 0) {
            return (PyObject *)self;
        }
        check(self, result);
    }
    Py_DECREF(self);
    return NULL;
}

static void Engine_dealloc(Engine *self) {
    nghttp2.session_del(self->session);
    Py_XDECREF(self->events);
    Py_XDECREF(self->fields);
    Py_XDECREF(self->bodies);
    Py_XDECREF(self->goaway_data);
    for (size_t index = 0; index < Py_ARRAY_LENGTH(self->remembered); index++) {
        Py_XDECREF(self->remembered[index]);
    }
    Py_TYPE(self)->tp_free(self);
}

static PyMethodDef Engine_methods[] = {
    {"receive", (PyCFunction)Engine_receive, METH_O},
    {"events", (PyCFunction)Engine_events, METH_NOARGS},
    {"wants_write", (PyCFunction)Engine_wants_write, METH_NOARGS},
    {"data_to_send", (PyCFunction)Engine_data_to_send, METH_O},
    {"queued", (PyCFunction)Engine_queued, METH_O},
    {"has_credit", (PyCFunction)Engine_has_credit, METH_O},
    {"send_request", FASTCALL(Engine_send_request), METH_FASTCALL},
    {"send_response", FASTCALL(Engine_send_response), METH_FASTCALL},
    {"send_informational", FASTCALL(Engine_send_informational), METH_FASTCALL},
    {"send_data", FASTCALL(Engine_send_data), METH_FASTCALL},
    {"send_end", FASTCALL(Engine_send_end), METH_FASTCALL},
    {"acknowledge", FASTCALL(Engine_acknowledge), METH_FASTCALL},
    {"set_window", FASTCALL(Engine_set_window), METH_FASTCALL},
    {"reset", FASTCALL(Engine_reset), METH_FASTCALL},
    {"send_empty_settings", (PyCFunction)Engine_send_empty_settings, METH_NOARGS},
    {"send_ping", (PyCFunction)Engine_send_ping, METH_NOARGS},
    {"send_shutdown_notice", (PyCFunction)Engine_send_shutdown_notice, METH_NOARGS},
    {"send_goaway", FASTCALL(Engine_send_goaway), METH_FASTCALL},
    {NULL},
};

static PyTypeObject EngineType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "agent.native._native.Http2Engine",
    .tp_basicsize = sizeof(Engine),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_new = Engine_new,
    .tp_dealloc = (destructor)Engine_dealloc,
    .tp_methods = Engine_methods,
};

/* Seeds the library's hash tables. */
static void fill_randomly(uint8_t *buffer, size_t size) {
    if (getrandom(buffer, size, GRND_NONBLOCK) < 0) {
        memset(buffer, 0, size);
    }
}

static PyObject *link_nghttp2(PyObject *module, PyObject *args) {
    PyObject *path, *error, *unindexed;
    if (!PyArg_ParseTuple(args, "OOO", &path, &error, &unindexed) || !resolve_symbols(path, symbols)) {
        return NULL;
    }
    if (callbacks == NULL && nghttp2.session_callbacks_new(&callbacks) < 0) {
        return PyErr_NoMemory();
    }
    set_receive_callbacks(callbacks);
    set_send_callbacks(callbacks);
    nghttp2.session_callbacks_set_rand_callback(callbacks, fill_randomly);
    Py_XSETREF(error_type, Py_NewRef(error));
    Py_XSETREF(unindexed_type, Py_NewRef(unindexed));
    Py_RETURN_NONE;
}

static PyMethodDef functions[] = {
    {"link_nghttp2", link_nghttp2, METH_VARARGS},
    {NULL},
};

int add_http2(PyObject *module) {
    if (PyType_Ready(&BodyType) < 0 || PyModule_AddFunctions(module, functions) < 0) {
        return -1;
    }
    return PyModule_AddType(module, &EngineType);
}
