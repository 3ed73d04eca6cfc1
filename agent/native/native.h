/* Shared by the parts of agent.native._native. _native.pyi documents the Python interface. */
#pragma once

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <stdbool.h>
#include <stdint.h>
#include <string.h>
#include <structmember.h>

/* The cast that CPython requires for METH_FASTCALL methods. */
#define FASTCALL(function) ((PyCFunction)(void (*)(void))(function))

/* Each adds its types to the module. They return -1 with an exception set. */
int add_sockets(PyObject *module);
int add_tls(PyObject *module);
int add_http2(PyObject *module);

/* A function of a library that the process has already loaded, and where to store its address. */
typedef struct {
    const char *name;
    void *address;
} Symbol;

/* Resolves the symbols, which end with a NULL name, in the library of an extension module. Raises OSError if one is missing. */
bool resolve_symbols(PyObject *library_path, const Symbol *symbols);

/* These raise TypeError and return false. */
bool check_argument_count(Py_ssize_t found, Py_ssize_t expected);
bool check_bytes(PyObject *object);

/* Releases the result of a call, and returns whether the call succeeded. */
bool discard_result(PyObject *result);
/* None, or NULL for the exception that is already set. */
PyObject *none_if(bool is_successful);

/* Builds a bytes object in place. All zeros is an empty builder. */
typedef struct {
    PyObject *bytes;
    Py_ssize_t size;
} Builder;

/* Makes room for `more` bytes, and returns where they go. After a failure, the builder is empty. */
char *builder_reserve(Builder *builder, Py_ssize_t more);
bool builder_append(Builder *builder, const void *data, Py_ssize_t size);
/* Returns the bytes, and leaves the builder empty. */
PyObject *builder_finish(Builder *builder);
void builder_clear(Builder *builder);
