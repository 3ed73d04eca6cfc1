/* Turns the frames that libnghttp2 parses into events. */
#include "http2.h"

/* -- events */

/* Takes over the reference to `payload`, which may be NULL after an error. */
static bool append_event(Engine *self, int kind, int32_t stream_id, PyObject *payload, long long number) {
    PyObject *items[] = {PyLong_FromLong(kind), PyLong_FromLong(stream_id), payload, PyLong_FromLongLong(number)};
    bool is_complete = items[0] && items[1] && items[2] && items[3];
    PyObject *event = is_complete ? PyTuple_New(4) : NULL;
    for (int index = 0; index < 4; index++) {
        if (event != NULL) {
            PyTuple_SET_ITEM(event, index, items[index]);
        } else {
            Py_XDECREF(items[index]);
        }
    }
    bool is_appended = event != NULL && PyList_Append(self->events, event) == 0;
    Py_XDECREF(event);
    return is_appended;
}

/* Reports the chunks of the stream of `first` as one event, and marks them as done with the stream id 0. */
static bool report_stream_chunks(Engine *self, Chunk *first, Chunk *end) {
    int32_t stream_id = first->stream_id;
    Py_ssize_t size = 0;
    for (Chunk *chunk = first; chunk < end; chunk++) {
        size += chunk->stream_id == stream_id ? chunk->size : 0;
    }
    PyObject *data = PyBytes_FromStringAndSize(NULL, size);
    if (data == NULL) {
        return false;
    }
    char *at = PyBytes_AS_STRING(data);
    bool is_ended = false;
    for (Chunk *chunk = first; chunk < end; chunk++) {
        if (chunk->stream_id == stream_id) {
            memcpy(at, chunk->data, chunk->size);
            at += chunk->size;
            is_ended = chunk->ends_stream;
            chunk->stream_id = 0;
        }
    }
    return append_event(self, DATA, stream_id, data, is_ended);
}

static bool report_chunks(Engine *self) {
    int count = self->chunk_count;
    self->chunk_count = 0;
    for (int index = 0; index < count; index++) {
        if (self->chunks[index].stream_id != 0 && !report_stream_chunks(self, self->chunks + index, self->chunks + count)) {
            return false;
        }
    }
    return true;
}

/* Data is only noted, so that the frames of one read can be joined with one copy. */
static bool add_chunk(Engine *self, Chunk chunk) {
    if (self->chunk_count == CHUNKS_MAX && !report_chunks(self)) {
        return false;
    }
    self->chunks[self->chunk_count++] = chunk;
    return true;
}

/* Like `append_event`, after the data that arrived earlier. */
static bool report(Engine *self, int kind, int32_t stream_id, PyObject *payload, long long number) {
    if (payload == NULL || !report_chunks(self)) {
        Py_XDECREF(payload);
        return false;
    }
    return append_event(self, kind, stream_id, payload, number);
}

static bool report_signal(Engine *self, int kind) {
    return report(self, kind, 0, Py_NewRef(Py_None), 0);
}

bool note_goaway(Engine *self, const Frame *frame) {
    self->goaway_code = frame->goaway.error_code;
    Py_XSETREF(self->goaway_data, PyBytes_FromStringAndSize(frame->goaway.debug_data, frame->goaway.debug_size));
    return self->goaway_data != NULL;
}

bool report_if_closed(Engine *self) {
    if (self->goaway_data == NULL || self->is_closed) {
        return true;
    }
    if (nghttp2.session_want_read(self->session) || nghttp2.session_want_write(self->session)) {
        return true;
    }
    self->is_closed = true;
    PyDict_Clear(self->bodies);
    self->queued = 0;
    return report(self, CLOSED, 0, Py_NewRef(self->goaway_data), self->goaway_code);
}

/* -- receiving */

bool drop_fields(Engine *self) {
    return PyList_SetSlice(self->fields, 0, PY_SSIZE_T_MAX, NULL) == 0;
}

static int on_begin_headers(Session *session, const Frame *frame, void *user) {
    Engine *self = user;
    self->field_bytes = 0;
    self->has_pseudo_header = false;
    return callback_result(drop_fields(self));
}

static bool equals(PyObject *bytes, const char *data, size_t size) {
    return (size_t)PyBytes_GET_SIZE(bytes) == size && memcmp(PyBytes_AS_STRING(bytes), data, size) == 0;
}

/* `previous` is the field at the same position of an earlier block, or NULL. */
static PyObject *make_field(PyObject *previous, const char *name, size_t name_size, const char *value, size_t value_size) {
    bool repeats_name = previous != NULL && equals(PyTuple_GET_ITEM(previous, 0), name, name_size);
    if (repeats_name && equals(PyTuple_GET_ITEM(previous, 1), value, value_size)) {
        return Py_NewRef(previous);
    }
    PyObject *name_object = repeats_name ? Py_NewRef(PyTuple_GET_ITEM(previous, 0)) : PyBytes_FromStringAndSize(name, name_size);
    PyObject *value_object = PyBytes_FromStringAndSize(value, value_size);
    PyObject *field = name_object && value_object ? PyTuple_Pack(2, name_object, value_object) : NULL;
    Py_XDECREF(name_object);
    Py_XDECREF(value_object);
    return field;
}

/* Where the field at this position of the current block is remembered, or NULL. */
static PyObject **remembered_field(Engine *self, Py_ssize_t position) {
    if (self->has_pseudo_header) {
        return position < REMEMBERED_FIELDS ? &self->remembered[position] : NULL;
    }
    return position < REMEMBERED_TRAILERS ? &self->remembered[REMEMBERED_FIELDS + position] : NULL;
}

static int on_field(
    Session *session, const Frame *frame,
    const char *name, size_t name_size,
    const char *value, size_t value_size,
    uint8_t flags, void *user
) {
    Engine *self = user;
    self->field_bytes += name_size + value_size + FIELD_OVERHEAD_BYTES;
    if (self->field_bytes > self->header_bytes_max) {
        refuse("received header list exceeds configured size");
        return ERR_CALLBACK_FAILURE;
    }
    self->has_pseudo_header |= name_size > 0 && name[0] == ':';
    PyObject **slot = remembered_field(self, PyList_GET_SIZE(self->fields));
    PyObject *field = make_field(slot != NULL ? *slot : NULL, name, name_size, value, value_size);
    if (field == NULL) {
        return ERR_CALLBACK_FAILURE;
    }
    if (slot != NULL && name_size + value_size <= REMEMBERED_FIELD_BYTES_MAX) {
        Py_XSETREF(*slot, Py_NewRef(field));
    }
    int result = PyList_Append(self->fields, field);
    Py_DECREF(field);
    return callback_result(result == 0);
}

static int on_invalid_field(
    Session *session, const Frame *frame,
    const char *name, size_t name_size,
    const char *value, size_t value_size,
    uint8_t flags, void *user
) {
    /* The block's earlier fields will never be reported. */
    if (!drop_fields(user)) {
        return ERR_CALLBACK_FAILURE;
    }
    return ERR_TEMPORAL_CALLBACK_FAILURE; /* resets the stream */
}

static int on_chunk(Session *session, uint8_t flags, int32_t stream_id, const char *data, size_t size, void *user) {
    return callback_result(add_chunk(user, (Chunk){data, size, stream_id, false}));
}

static bool report_headers(Engine *self, const Frame *frame) {
    PyObject *fields = PyList_AsTuple(self->fields);
    int kind = self->has_pseudo_header ? HEADERS : TRAILERS;
    bool is_reported = report(self, kind, frame->stream_id, fields, frame->flags & FLAG_END_STREAM);
    return is_reported && drop_fields(self);
}

static bool report_settings(Engine *self, const Frame *frame) {
    long long streams_max = -1;
    for (size_t index = 0; index < frame->settings.count; index++) {
        if (frame->settings.entries[index].id == SETTING_MAX_CONCURRENT_STREAMS) {
            streams_max = frame->settings.entries[index].value;
        }
    }
    return report(self, SETTINGS, 0, PyBool_FromLong(frame->settings.count == 0), streams_max);
}

static bool report_frame(Engine *self, const Frame *frame) {
    switch (frame->type) {
    case FRAME_DATA:
        return !(frame->flags & FLAG_END_STREAM) || add_chunk(self, (Chunk){"", 0, frame->stream_id, true});
    case FRAME_HEADERS:
        return report_headers(self, frame);
    case FRAME_SETTINGS:
        return frame->flags & FLAG_ACK ? report_signal(self, SETTINGS_ACKNOWLEDGED) : report_settings(self, frame);
    case FRAME_PING:
        return report_signal(self, frame->flags & FLAG_ACK ? PING_ACKNOWLEDGED : PING);
    case FRAME_WINDOW_UPDATE:
        return report_signal(self, WINDOW_UPDATED);
    case FRAME_GOAWAY:
        return note_goaway(self, frame) && report_signal(self, GOAWAY);
    default:
        return true;
    }
}

static int on_frame(Session *session, const Frame *frame, void *user) {
    return callback_result(report_frame(user, frame));
}

static int on_stream_closed(Session *session, int32_t stream_id, uint32_t error_code, void *user) {
    Engine *self = user;
    PyObject *key = PyLong_FromLong(stream_id);
    Body *body = key != NULL ? (Body *)PyDict_GetItemWithError(self->bodies, key) : NULL;
    if (body != NULL) {
        self->queued -= body->queued;
        PyDict_DelItem(self->bodies, key);
    }
    Py_XDECREF(key);
    return callback_result(!PyErr_Occurred() && report(self, STREAM_CLOSED, stream_id, Py_NewRef(Py_None), error_code));
}

PyObject *Engine_receive(Engine *self, PyObject *data) {
    if (!check_bytes(data) || !require_open(self)) {
        return NULL;
    }
    Chunk chunks[CHUNKS_MAX];
    self->chunks = chunks;
    ptrdiff_t result = nghttp2.session_mem_recv2(self->session, PyBytes_AS_STRING(data), PyBytes_GET_SIZE(data));
    if (result >= 0 && !(report_chunks(self) && report_if_closed(self))) {
        result = ERR_CALLBACK_FAILURE;
    }
    self->chunks = NULL;
    self->chunk_count = 0;
    return check(self, result);
}

PyObject *Engine_events(Engine *self, PyObject *unused) {
    PyObject *events = self->events;
    PyObject *empty = PyList_New(0);
    if (empty == NULL) {
        return NULL;
    }
    self->events = empty;
    return events;
}

void set_receive_callbacks(Callbacks *callbacks) {
    nghttp2.session_callbacks_set_on_begin_headers_callback(callbacks, on_begin_headers);
    nghttp2.session_callbacks_set_on_header_callback(callbacks, on_field);
    nghttp2.session_callbacks_set_on_invalid_header_callback(callbacks, on_invalid_field);
    nghttp2.session_callbacks_set_on_data_chunk_recv_callback(callbacks, on_chunk);
    nghttp2.session_callbacks_set_on_frame_recv_callback(callbacks, on_frame);
    nghttp2.session_callbacks_set_on_stream_close_callback(callbacks, on_stream_closed);
}
