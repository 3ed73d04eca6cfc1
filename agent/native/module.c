/* The module's definition, and the helpers that its parts share. */
#include "native.h"

#include <dlfcn.h>

bool resolve_symbols(PyObject *library_path, const Symbol *symbols) {
    PyObject *path;
    if (!PyUnicode_FSConverter(library_path, &path)) {
        return false;
    }
    void *library = dlopen(PyBytes_AS_STRING(path), RTLD_NOW | RTLD_NOLOAD);
    Py_DECREF(path);
    if (library == NULL) {
        PyErr_Format(PyExc_OSError, "%S is not loaded", library_path);
        return false;
    }
    for (; symbols->name != NULL; symbols++) {
        void *address = dlsym(library, symbols->name);
        if (address == NULL) {
            PyErr_Format(PyExc_OSError, "%S does not export %s", library_path, symbols->name);
            return false;
        }
        memcpy(symbols->address, &address, sizeof address);
    }
    return true;
}

bool check_argument_count(Py_ssize_t found, Py_ssize_t expected) {
    if (found != expected) {
        PyErr_Format(PyExc_TypeError, "found %zd arguments, expected %zd", found, expected);
    }
    return found == expected;
}

bool check_bytes(PyObject *object) {
    if (!PyBytes_Check(object)) {
        PyErr_Format(PyExc_TypeError, "found %s, expected bytes", Py_TYPE(object)->tp_name);
        return false;
    }
    return true;
}

bool discard_result(PyObject *result) {
    Py_XDECREF(result);
    return result != NULL;
}

PyObject *none_if(bool is_successful) {
    return is_successful ? Py_NewRef(Py_None) : NULL;
}

char *builder_reserve(Builder *builder, Py_ssize_t more) {
    Py_ssize_t needed = builder->size + more;
    if (builder->bytes == NULL) {
        builder->bytes = PyBytes_FromStringAndSize(NULL, Py_MAX(needed, 1)); /* the empty one is shared */
    } else if (needed > PyBytes_GET_SIZE(builder->bytes)) {
        _PyBytes_Resize(&builder->bytes, Py_MAX(needed, 2 * builder->size));
    }
    if (builder->bytes == NULL) {
        builder->size = 0;
        return NULL;
    }
    return PyBytes_AS_STRING(builder->bytes) + builder->size;
}

bool builder_append(Builder *builder, const void *data, Py_ssize_t size) {
    char *end = builder_reserve(builder, size);
    if (end == NULL) {
        return false;
    }
    memcpy(end, data, size);
    builder->size += size;
    return true;
}

PyObject *builder_finish(Builder *builder) {
    PyObject *bytes = builder->bytes;
    Py_ssize_t size = builder->size;
    *builder = (Builder){0};
    if (bytes == NULL) {
        return PyBytes_FromStringAndSize(NULL, 0);
    }
    if (size < PyBytes_GET_SIZE(bytes) / 4) {
        /* Shrinking in place would leave a small block, which may live long, in the middle of a large free one. */
        PyObject *copy = PyBytes_FromStringAndSize(PyBytes_AS_STRING(bytes), size);
        Py_SETREF(bytes, copy);
    } else {
        _PyBytes_Resize(&bytes, size);
    }
    return bytes;
}

void builder_clear(Builder *builder) {
    Py_CLEAR(builder->bytes);
    builder->size = 0;
}

static PyModuleDef definition = {
    PyModuleDef_HEAD_INIT,
    .m_name = "agent.native._native",
    .m_size = -1,
};

PyMODINIT_FUNC PyInit__native(void) {
    PyObject *module = PyModule_Create(&definition);
    if (module == NULL) {
        return NULL;
    }
    if (add_sockets(module) < 0 || add_tls(module) < 0 || add_http2(module) < 0) {
        Py_CLEAR(module);
    }
    return module;
}
