/* Queues header lists and bodies, and collects the frames that libnghttp2 makes of them. */
#include "http2.h"

/* -- header lists to send */

/* A Python list of fields in the library's form. */
typedef struct {
    Field *fields;
    size_t count;
    Field on_stack[FIELDS_ON_STACK];
} FieldArray;

static bool is_field(PyObject *item) {
    if (!PyTuple_Check(item) || PyTuple_GET_SIZE(item) != 2) {
        return false;
    }
    return PyBytes_Check(PyTuple_GET_ITEM(item, 0)) && PyBytes_Check(PyTuple_GET_ITEM(item, 1));
}

static bool check_fields(PyObject *list) {
    bool is_valid = PyList_Check(list);
    for (Py_ssize_t index = 0; is_valid && index < PyList_GET_SIZE(list); index++) {
        is_valid = is_field(PyList_GET_ITEM(list, index));
    }
    if (!is_valid) {
        PyErr_SetString(PyExc_TypeError, "expected a list of pairs of bytes");
    }
    return is_valid;
}

/* The array points into the list's items. After success, call `release_fields`. */
static bool borrow_fields(FieldArray *array, PyObject *list) {
    if (!check_fields(list)) {
        return false;
    }
    array->count = PyList_GET_SIZE(list);
    array->fields = array->count <= FIELDS_ON_STACK ? array->on_stack : PyMem_New(Field, array->count);
    if (array->fields == NULL) {
        PyErr_NoMemory();
        return false;
    }
    for (size_t index = 0; index < array->count; index++) {
        PyObject *item = PyList_GET_ITEM(list, index);
        PyObject *name = PyTuple_GET_ITEM(item, 0);
        PyObject *value = PyTuple_GET_ITEM(item, 1);
        array->fields[index] = (Field){
            .name = PyBytes_AS_STRING(name),
            .value = PyBytes_AS_STRING(value),
            .name_size = PyBytes_GET_SIZE(name),
            .value_size = PyBytes_GET_SIZE(value),
            .flags = (PyObject *)Py_TYPE(item) == unindexed_type ? FIELD_NO_INDEX : 0,
        };
    }
    return true;
}

static void release_fields(FieldArray *array) {
    if (array->fields != array->on_stack) {
        PyMem_Free(array->fields);
    }
}

/* -- bodies to send */

static void Body_dealloc(Body *self) {
    Py_XDECREF(self->pieces);
    Py_XDECREF(self->trailers);
    Py_TYPE(self)->tp_free(self);
}

PyTypeObject BodyType = {
    PyVarObject_HEAD_INIT(NULL, 0)
    .tp_name = "agent.native._native.Body",
    .tp_basicsize = sizeof(Body),
    .tp_flags = Py_TPFLAGS_DEFAULT,
    .tp_dealloc = (destructor)Body_dealloc,
};

/* Returns a borrowed reference, or NULL, with an exception only if the lookup failed. */
static Body *find_body(Engine *self, int32_t stream_id) {
    PyObject *key = PyLong_FromLong(stream_id);
    PyObject *body = key != NULL ? PyDict_GetItemWithError(self->bodies, key) : NULL;
    Py_XDECREF(key);
    return (Body *)body;
}

static bool add_body(Engine *self, PyObject *key, bool is_ended) {
    Body *body = (Body *)BodyType.tp_alloc(&BodyType, 0);
    if (body == NULL) {
        return false;
    }
    body->is_ended = is_ended;
    body->pieces = PyList_New(0);
    bool is_added = body->pieces != NULL && PyDict_SetItem(self->bodies, key, (PyObject *)body) == 0;
    Py_DECREF(body);
    return is_added;
}

/* The body that can still be added to, or NULL with an exception. */
static Body *open_body(Engine *self, PyObject *key) {
    Body *body = (Body *)PyDict_GetItemWithError(self->bodies, key);
    if (body == NULL || body->is_ended) {
        if (!PyErr_Occurred()) {
            refuse("the stream has no open body");
        }
        return NULL;
    }
    return body;
}

static PyObject *resume_body(Engine *self, Body *body, int32_t stream_id) {
    if (!body->is_deferred) {
        Py_RETURN_NONE;
    }
    body->is_deferred = false;
    int result = nghttp2.session_resume_data(self->session, stream_id);
    return check(self, result < ERR_FATAL ? result : 0); /* otherwise the stream is being reset */
}

/* Moves `size` bytes, at most `body->queued`, out of the body. */
static bool take_from_body(Body *body, char *destination, Py_ssize_t size) {
    body->queued -= size;
    while (size > 0) {
        PyObject *piece = PyList_GET_ITEM(body->pieces, body->first);
        Py_ssize_t taken = Py_MIN(size, PyBytes_GET_SIZE(piece) - body->offset);
        memcpy(destination, PyBytes_AS_STRING(piece) + body->offset, taken);
        destination += taken;
        size -= taken;
        body->offset += taken;
        if (body->offset == PyBytes_GET_SIZE(piece)) {
            PyList_SetItem(body->pieces, body->first++, Py_NewRef(Py_None));
            body->offset = 0;
        }
    }
    /* Drop the sent pieces once they are half of the list. */
    if (2 * body->first < PyList_GET_SIZE(body->pieces)) {
        return true;
    }
    Py_ssize_t sent = body->first;
    body->first = 0;
    return PyList_SetSlice(body->pieces, 0, sent, NULL) == 0;
}

static bool submit_trailers(Engine *self, Body *body, int32_t stream_id) {
    FieldArray array;
    if (!borrow_fields(&array, body->trailers)) {
        return false;
    }
    int result = nghttp2.submit_trailer(self->session, stream_id, array.fields, array.count);
    release_fields(&array);
    Py_CLEAR(body->trailers);
    return result == 0;
}

/* Tells the library the size of the next DATA frame. `on_send_data` then writes it. */
static ptrdiff_t plan_data(Session *session, int32_t stream_id, uint8_t *buffer, size_t size, uint32_t *flags, void *source, void *user) {
    Body *body = find_body(user, stream_id);
    if (body == NULL) {
        return ERR_CALLBACK_FAILURE;
    }
    if (body->queued == 0 && !body->is_ended) {
        body->is_deferred = true;
        return ERR_DEFERRED;
    }
    *flags |= DATA_NO_COPY;
    if ((size_t)body->queued > size) {
        return size;
    }
    if (body->is_ended) {
        *flags |= body->trailers != NULL ? DATA_EOF | DATA_NO_END_STREAM : DATA_EOF;
    }
    if (body->trailers != NULL && !submit_trailers(user, body, stream_id)) {
        return ERR_CALLBACK_FAILURE;
    }
    return body->queued;
}

static const DataProvider provider = {.read = plan_data};

static int on_send_data(Session *session, Frame *frame, const char *frame_header, size_t size, void *source, void *user) {
    Engine *self = user;
    Body *body = find_body(self, frame->stream_id);
    if (body == NULL || size > (size_t)body->queued) {
        return ERR_CALLBACK_FAILURE;
    }
    char *end = builder_reserve(&self->output, FRAME_HEADER_BYTES + size);
    if (end == NULL) {
        return ERR_CALLBACK_FAILURE;
    }
    memcpy(end, frame_header, FRAME_HEADER_BYTES);
    self->output.size += FRAME_HEADER_BYTES + size;
    self->queued -= size;
    if (!take_from_body(body, end + FRAME_HEADER_BYTES, size)) {
        return ERR_CALLBACK_FAILURE;
    }
    return self->output.size >= self->output_limit ? ERR_PAUSE : 0;
}

/* -- sending */

static int on_frame_sent(Session *session, const Frame *frame, void *user) {
    return callback_result(frame->type != FRAME_GOAWAY || note_goaway(user, frame));
}

/* The library closes a stream whose request it cannot send. After other header blocks, the stream would stay open. */
static int on_frame_not_sent(Session *session, const Frame *frame, int error, void *user) {
    bool is_closing = error == ERR_STREAM_CLOSED || error == ERR_STREAM_CLOSING || error == ERR_STREAM_SHUT_WR;
    if (frame->type != FRAME_HEADERS || frame->headers.category == CATEGORY_REQUEST || is_closing || error == ERR_SESSION_CLOSING) {
        return 0;
    }
    return callback_result(nghttp2.submit_rst_stream(session, 0, frame->stream_id, INTERNAL_ERROR) > ERR_FATAL);
}

/* Fills `output` up to its limit. Returns 0 or the library's error. */
static ptrdiff_t collect_output(Engine *self) {
    Py_ssize_t body_bytes = Py_MIN(self->queued, self->output_limit);
    Py_ssize_t other_bytes = body_bytes / 8 + 256; /* a guess, which usually saves growing the output */
    if (body_bytes > 0 && builder_reserve(&self->output, body_bytes + other_bytes) == NULL) {
        return ERR_CALLBACK_FAILURE;
    }
    while (self->output.size < self->output_limit) {
        const char *frames;
        ptrdiff_t size = nghttp2.session_mem_send2(self->session, &frames);
        if (size < 0) {
            return size;
        }
        if (size == 0) {
            return callback_result(report_if_closed(self));
        }
        if (!builder_append(&self->output, frames, size)) {
            return ERR_CALLBACK_FAILURE;
        }
    }
    return 0;
}

PyObject *Engine_data_to_send(Engine *self, PyObject *limit) {
    int32_t size = INT32_MAX;
    if (limit != Py_None && !read_number(limit, &size)) {
        return NULL;
    }
    if (self->session == NULL) {
        return refuse("the HTTP/2 connection has failed");
    }
    self->output_limit = size;
    ptrdiff_t result = collect_output(self);
    if (result < 0) {
        builder_clear(&self->output);
        return check(self, result);
    }
    return builder_finish(&self->output);
}

PyObject *Engine_send_request(Engine *self, PyObject *const *args, Py_ssize_t count) {
    if (!check_argument_count(count, 2) || !require_open(self)) {
        return NULL;
    }
    if (!nghttp2.session_check_request_allowed(self->session)) {
        return refuse("the connection accepts no more requests");
    }
    FieldArray array;
    if (!borrow_fields(&array, args[0])) {
        return NULL;
    }
    bool ends = args[1] == Py_True;
    int32_t stream_id = nghttp2.submit_request2(self->session, NULL, array.fields, array.count, ends ? NULL : &provider, NULL);
    release_fields(&array);
    if (stream_id < 0) {
        return check(self, stream_id);
    }
    PyObject *key = PyLong_FromLong(stream_id);
    if (key != NULL && !ends && !add_body(self, key, false)) {
        Py_CLEAR(key);
    }
    return key;
}

static bool require_unanswered(Engine *self, PyObject *key, int32_t stream_id) {
    if (!require_stream(self, stream_id)) {
        return false;
    }
    int is_answered = PyDict_Contains(self->bodies, key);
    if (is_answered > 0) {
        refuse("the stream already has a response");
    }
    return is_answered == 0;
}

PyObject *Engine_send_response(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t stream_id;
    if (!begin_call(self, args, count, 3, &stream_id) || !require_unanswered(self, args[0], stream_id)) {
        return NULL;
    }
    FieldArray array;
    if (!borrow_fields(&array, args[1])) {
        return NULL;
    }
    bool ends = args[2] == Py_True;
    int result = nghttp2.submit_response2(self->session, stream_id, array.fields, array.count, ends ? NULL : &provider);
    release_fields(&array);
    if (result < 0) {
        return check(self, result);
    }
    return none_if(add_body(self, args[0], ends));
}

PyObject *Engine_send_informational(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t stream_id;
    if (!begin_call(self, args, count, 2, &stream_id) || !require_unanswered(self, args[0], stream_id)) {
        return NULL;
    }
    FieldArray array;
    if (!borrow_fields(&array, args[1])) {
        return NULL;
    }
    int result = nghttp2.submit_headers(self->session, 0, stream_id, NULL, array.fields, array.count, NULL);
    release_fields(&array);
    return check(self, result);
}

PyObject *Engine_send_data(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t stream_id;
    if (!begin_call(self, args, count, 2, &stream_id) || !check_bytes(args[1])) {
        return NULL;
    }
    Body *body = open_body(self, args[0]);
    if (body == NULL) {
        return NULL;
    }
    Py_ssize_t size = PyBytes_GET_SIZE(args[1]);
    if (size == 0) {
        Py_RETURN_NONE;
    }
    if (PyList_Append(body->pieces, args[1]) < 0) {
        return NULL;
    }
    body->queued += size;
    self->queued += size;
    return resume_body(self, body, stream_id);
}

PyObject *Engine_send_end(Engine *self, PyObject *const *args, Py_ssize_t count) {
    int32_t stream_id;
    if (!begin_call(self, args, count, 2, &stream_id) || !check_fields(args[1])) {
        return NULL;
    }
    Body *body = open_body(self, args[0]);
    if (body == NULL) {
        return NULL;
    }
    if (PyList_GET_SIZE(args[1]) > 0) {
        body->trailers = PyList_GetSlice(args[1], 0, PY_SSIZE_T_MAX);
        if (body->trailers == NULL) {
            return NULL;
        }
    }
    body->is_ended = true;
    return resume_body(self, body, stream_id);
}

PyObject *Engine_queued(Engine *self, PyObject *key) {
    if (key == Py_None) {
        return PyLong_FromSsize_t(self->queued);
    }
    Body *body = (Body *)PyDict_GetItemWithError(self->bodies, key);
    return PyErr_Occurred() ? NULL : PyLong_FromSsize_t(body != NULL ? body->queued : 0);
}

void set_send_callbacks(Callbacks *callbacks) {
    nghttp2.session_callbacks_set_on_frame_send_callback(callbacks, on_frame_sent);
    nghttp2.session_callbacks_set_on_frame_not_send_callback(callbacks, on_frame_not_sent);
    nghttp2.session_callbacks_set_send_data_callback(callbacks, on_send_data);
}
