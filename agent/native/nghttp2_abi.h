/* The part of libnghttp2's stable ABI that the engine uses. The library is the copy inside the ngh2 package, which has no headers. */
#pragma once

#include <stddef.h>
#include <stdint.h>

enum { FRAME_DATA = 0, FRAME_HEADERS = 1, FRAME_SETTINGS = 4, FRAME_PING = 6, FRAME_GOAWAY = 7, FRAME_WINDOW_UPDATE = 8 };
enum { FRAME_HEADER_BYTES = 9, FLAG_END_STREAM = 0x1, FLAG_ACK = 0x1 };
enum { SETTING_ENABLE_PUSH = 2, SETTING_MAX_CONCURRENT_STREAMS = 3 };
enum { DATA_EOF = 0x1, DATA_NO_END_STREAM = 0x2, DATA_NO_COPY = 0x4 };
enum { CATEGORY_REQUEST = 0, FIELD_NO_INDEX = 0x1, INTERNAL_ERROR = 0x2 };
enum {
    ERR_DEFERRED = -508,
    ERR_STREAM_CLOSED = -510,
    ERR_STREAM_CLOSING = -511,
    ERR_STREAM_SHUT_WR = -512,
    ERR_TEMPORAL_CALLBACK_FAILURE = -521,
    ERR_PAUSE = -526,
    ERR_SESSION_CLOSING = -530,
    ERR_FATAL = -900, /* and everything below it */
    ERR_CALLBACK_FAILURE = -902,
};

typedef struct Session Session;
typedef struct Callbacks Callbacks;
typedef struct Options Options;

typedef struct {
    const char *name;
    const char *value;
    size_t name_size;
    size_t value_size;
    uint8_t flags;
} Field;

typedef struct {
    int32_t id;
    uint32_t value;
} Setting;

typedef struct {
    size_t length;
    int32_t stream_id;
    uint8_t type;
    uint8_t flags;
    uint8_t reserved;
    union {
        struct {
            size_t padding;
            int32_t priority[3];
            Field *fields;
            size_t count;
            int category;
        } headers;
        struct {
            size_t count;
            Setting *entries;
        } settings;
        struct {
            int32_t last_stream_id;
            uint32_t error_code;
            const char *debug_data;
            size_t debug_size;
        } goaway;
    };
} Frame;

typedef struct {
    void *source;
    ptrdiff_t (*read)(Session *, int32_t stream_id, uint8_t *buffer, size_t size, uint32_t *flags, void *source, void *user);
} DataProvider;

typedef int FrameCallback(Session *, const Frame *, void *user);
typedef int FieldCallback(Session *, const Frame *, const char *name, size_t, const char *value, size_t, uint8_t flags, void *user);
typedef int ChunkCallback(Session *, uint8_t flags, int32_t stream_id, const char *data, size_t, void *user);
typedef int CloseCallback(Session *, int32_t stream_id, uint32_t error_code, void *user);
typedef int NotSentCallback(Session *, const Frame *, int error, void *user);
typedef int SendDataCallback(Session *, Frame *, const char *frame_header, size_t size, void *source, void *user);
typedef void RandomCallback(uint8_t *buffer, size_t size);

/* Result, name without "nghttp2_", parameters. */
#define NGHTTP2_FUNCTIONS(F) \
    F(const char *, strerror, (int)) \
    F(int, option_new, (Options **)) \
    F(void, option_del, (Options *)) \
    F(void, option_set_no_auto_window_update, (Options *, int)) \
    F(void, option_set_no_rfc9113_leading_and_trailing_ws_validation, (Options *, int)) \
    F(void, option_set_max_send_header_block_length, (Options *, size_t)) \
    F(void, option_set_max_continuations, (Options *, size_t)) \
    F(void, option_set_stream_reset_rate_limit, (Options *, uint64_t burst, uint64_t rate)) \
    F(int, session_callbacks_new, (Callbacks **)) \
    F(void, session_callbacks_set_on_begin_headers_callback, (Callbacks *, FrameCallback *)) \
    F(void, session_callbacks_set_on_header_callback, (Callbacks *, FieldCallback *)) \
    F(void, session_callbacks_set_on_invalid_header_callback, (Callbacks *, FieldCallback *)) \
    F(void, session_callbacks_set_on_data_chunk_recv_callback, (Callbacks *, ChunkCallback *)) \
    F(void, session_callbacks_set_on_frame_recv_callback, (Callbacks *, FrameCallback *)) \
    F(void, session_callbacks_set_on_stream_close_callback, (Callbacks *, CloseCallback *)) \
    F(void, session_callbacks_set_on_frame_send_callback, (Callbacks *, FrameCallback *)) \
    F(void, session_callbacks_set_on_frame_not_send_callback, (Callbacks *, NotSentCallback *)) \
    F(void, session_callbacks_set_send_data_callback, (Callbacks *, SendDataCallback *)) \
    F(void, session_callbacks_set_rand_callback, (Callbacks *, RandomCallback *)) \
    F(int, session_client_new2, (Session **, const Callbacks *, void *user, const Options *)) \
    F(int, session_server_new2, (Session **, const Callbacks *, void *user, const Options *)) \
    F(void, session_del, (Session *)) \
    F(ptrdiff_t, session_mem_recv2, (Session *, const char *, size_t)) \
    F(ptrdiff_t, session_mem_send2, (Session *, const char **)) \
    F(int, session_want_read, (Session *)) \
    F(int, session_want_write, (Session *)) \
    F(int, session_check_request_allowed, (Session *)) \
    F(int, session_resume_data, (Session *, int32_t stream_id)) \
    F(int, session_consume, (Session *, int32_t stream_id, size_t)) \
    F(int, session_set_local_window_size, (Session *, uint8_t flags, int32_t stream_id, int32_t size)) \
    F(int, session_get_stream_local_close, (Session *, int32_t stream_id)) \
    F(int32_t, session_get_remote_window_size, (Session *)) \
    F(int32_t, session_get_stream_remote_window_size, (Session *, int32_t stream_id)) \
    F(int32_t, submit_request2, (Session *, const void *priority, const Field *, size_t, const DataProvider *, void *stream_user)) \
    F(int, submit_response2, (Session *, int32_t stream_id, const Field *, size_t, const DataProvider *)) \
    F(int32_t, submit_headers, (Session *, uint8_t flags, int32_t stream_id, const void *priority, const Field *, size_t, void *)) \
    F(int, submit_trailer, (Session *, int32_t stream_id, const Field *, size_t)) \
    F(int, submit_rst_stream, (Session *, uint8_t flags, int32_t stream_id, uint32_t error_code)) \
    F(int, submit_settings, (Session *, uint8_t flags, const Setting *, size_t)) \
    F(int, submit_ping, (Session *, uint8_t flags, const uint8_t *data)) \
    F(int, submit_shutdown_notice, (Session *)) \
    F(int, submit_goaway, (Session *, uint8_t flags, int32_t last_stream_id, uint32_t error_code, const uint8_t *, size_t))
