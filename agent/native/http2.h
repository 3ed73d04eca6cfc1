/* A binding of libnghttp2 with the interface of agent/proxy/http2/engine.py.
 *
 * It copies a body once in each direction, reports all of a read's DATA frames for a stream as one event, and reuses the objects of
 * repeated fields. Callbacks only collect events and output, so no Python code runs inside the library.
 */
#pragma once

#include "native.h"
#include "nghttp2_abi.h"

/* The kinds of events, numbered as in engine.py. */
enum { HEADERS, DATA, TRAILERS, STREAM_CLOSED, WINDOW_UPDATED, SETTINGS, SETTINGS_ACKNOWLEDGED, PING, PING_ACKNOWLEDGED, GOAWAY, CLOSED };

enum {
    FRAME_BYTES = 16384,
    CHUNKS_MAX = 64,
    FIELDS_ON_STACK = 64,
    REMEMBERED_FIELDS = 24,
    REMEMBERED_TRAILERS = 4,
    REMEMBERED_FIELD_BYTES_MAX = 1024,
    FIELD_OVERHEAD_BYTES = 32, /* RFC 9113 section 6.5.2 */
};

#define DECLARE(result, name, parameters) result(*name) parameters;
typedef struct {
    NGHTTP2_FUNCTIONS(DECLARE)
} Library;

/* What a stream has yet to send. */
typedef struct {
    PyObject_HEAD
    PyObject *pieces; /* a list, in which sent pieces are None */
    Py_ssize_t first;  /* the index of the first unsent piece */
    Py_ssize_t offset; /* how much of that piece is sent */
    Py_ssize_t queued;
    PyObject *trailers;
    bool is_ended;
    bool is_deferred; /* the library waits for `session_resume_data` */
} Body;

/* Part of a DATA frame, in the input that is being parsed. */
typedef struct {
    const char *data;
    size_t size;
    int32_t stream_id;
    bool ends_stream;
} Chunk;

typedef struct {
    PyObject_HEAD
    Session *session; /* NULL after a fatal error */
    PyObject *events;
    PyObject *bodies; /* by stream id. A server has an entry for every stream that it has answered */
    Py_ssize_t queued;
    Py_ssize_t header_bytes_max;
    bool is_closed;
    /* The last GOAWAY in either direction. */
    PyObject *goaway_data;
    uint32_t goaway_code;
    /* The header block that is being received. */
    PyObject *fields;
    Py_ssize_t field_bytes;
    bool has_pseudo_header;
    PyObject *remembered[REMEMBERED_FIELDS + REMEMBERED_TRAILERS]; /* the latest field at each position */
    /* These are valid during one call. */
    Chunk *chunks;
    int chunk_count;
    Builder output;
    Py_ssize_t output_limit;
} Engine;

/* -- http2_engine.c */

/* `link_nghttp2` sets these. */
extern Library nghttp2;
extern PyObject *unindexed_type;

/* Raises the engine's error, and returns NULL. */
PyObject *refuse(const char *message);
/* Converts the library's result to None or an exception. */
PyObject *check(Engine *self, ptrdiff_t result);
bool require_open(Engine *self);
bool require_stream(Engine *self, int32_t stream_id);
int callback_result(bool is_successful);
/* Reads a stream id, size or error code. */
bool read_number(PyObject *object, int32_t *number);
/* The checks of every method whose first argument is a stream id. */
bool begin_call(Engine *self, PyObject *const *args, Py_ssize_t count, Py_ssize_t expected, int32_t *stream_id);

/* -- http2_receive.c */

void set_receive_callbacks(Callbacks *callbacks);
bool drop_fields(Engine *self);
bool note_goaway(Engine *self, const Frame *frame);
/* Reports CLOSED once the library has nothing left to do after a GOAWAY. */
bool report_if_closed(Engine *self);
PyObject *Engine_receive(Engine *self, PyObject *data);
PyObject *Engine_events(Engine *self, PyObject *unused);

/* -- http2_send.c */

extern PyTypeObject BodyType;

void set_send_callbacks(Callbacks *callbacks);
PyObject *Engine_data_to_send(Engine *self, PyObject *limit);
PyObject *Engine_send_request(Engine *self, PyObject *const *args, Py_ssize_t count);
PyObject *Engine_send_response(Engine *self, PyObject *const *args, Py_ssize_t count);
PyObject *Engine_send_informational(Engine *self, PyObject *const *args, Py_ssize_t count);
PyObject *Engine_send_data(Engine *self, PyObject *const *args, Py_ssize_t count);
PyObject *Engine_send_end(Engine *self, PyObject *const *args, Py_ssize_t count);
PyObject *Engine_queued(Engine *self, PyObject *key);
