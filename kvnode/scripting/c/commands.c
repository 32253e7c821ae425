/* Passes a script's commands to Python, and their replies to Lua.

   Safety: Lua runs without the GIL. Without it, this file reads only the slots and the immutable objects in them.
   The slots belong to the thread that runs the script.
   Safety: A table's size decides the order of its keys, and its length once it has gaps. Each table therefore gets
   the size that the Lua code gives it. */

#include "bridge.h"

enum { COMMAND_BYTES_MAX = 256 * 1024 };

static int is_array_of_strings(PyObject *value) {
    if (!PyTuple_CheckExact(value)) return 0;
    for (Py_ssize_t i = 0; i < PyTuple_GET_SIZE(value); i++)
        if (!PyBytes_CheckExact(PyTuple_GET_ITEM(value, i)) && PyTuple_GET_ITEM(value, i) != Py_None) return 0;
    return 1;
}

static void push_string(Lua *L, PyObject *string) {
    if (string == Py_None) lua.pushboolean(L, 0);
    else lua.pushlstring(L, PyBytes_AS_STRING(string), PyBytes_GET_SIZE(string));
}

static void push_array(Lua *L, PyObject *strings) {
    int count = PyTuple_GET_SIZE(strings);
    lua.createtable(L, count, 0);
    for (int i = 0; i < count; i++) {
        push_string(L, PyTuple_GET_ITEM(strings, i));
        lua.rawseti(L, -2, i + 1);
    }
}

/* Return a command's argument as bytes, or NULL. Lua and Python format -0 and NaN differently, so they are declined. */
static PyObject *to_argument(Lua *L, int at, size_t *total) {
    int type = lua.type(L, at);
    if (type == STRING) {
        size_t size;
        const char *text = lua.tolstring(L, at, &size);
        return (*total += size) > COMMAND_BYTES_MAX ? NULL : PyBytes_FromStringAndSize(text, size);
    }
    double number = type == NUMBER ? lua.tonumber(L, at) : NAN;
    if (!isfinite(number) || (number == 0 && signbit(number))) return NULL;
    if (fabs(number) < 1e17 && number == (long long)number) {
        char digits[20], *end = digits + sizeof digits, *start = format_integer(number, end);
        return PyBytes_FromStringAndSize(start, end - start);
    }
    char *text = PyOS_double_to_string(number, 'g', 17, 0, NULL);
    PyObject *argument = text ? PyBytes_FromString(text) : NULL;
    PyMem_Free(text);
    return argument;
}

static PyObject *take_exception(void) {
    PyObject *type, *exception, *traceback;
    PyErr_Fetch(&type, &exception, &traceback);
    PyErr_NormalizeException(&type, &exception, &traceback);
    if (traceback) PyException_SetTraceback(exception, traceback);
    Py_XDECREF(type);
    Py_XDECREF(traceback);
    return exception;
}

/* Run the command on Lua's stack. Put the callback's result or exception into the slot, and return it. */
static PyObject *call_python(Lua *L, PyObject *slots, int count) {
    size_t total = 0;
    PyObject *command = PyList_New(count);
    for (int i = 0; command && i < count; i++) {
        PyObject *argument = to_argument(L, i + 1, &total);
        if (argument) PyList_SET_ITEM(command, i, argument);
        else Py_CLEAR(command);
    }
    if (!command) {
        PyErr_Clear();
        return NULL;
    }
    PyObject *reply = PyObject_CallOneArg(PyList_GET_ITEM(slots, CALLBACK), command);
    if (!reply) reply = take_exception();
    Py_DECREF(command);
    PyList_SetItem(slots, REPLY, reply);
    return reply;
}

/* run_command(...) returns a plain reply. If the command has run and has another reply, it returns nil and true. */
int run_command(Lua *L) {
    State *state = lua.touserdata(L, STATE);
    int count = lua.gettop(L);
    if (!count || !has_small_heap(L, state)) return 0;
    PyGILState_STATE gil = PyGILState_Ensure();
    PyObject *reply = call_python(L, state->slots, count);
    PyGILState_Release(gil);
    if (!reply) return 0;
    if (PyFloat_CheckExact(reply)) lua.pushnumber(L, PyFloat_AS_DOUBLE(reply));
    else if (PyBytes_CheckExact(reply) || reply == Py_None) push_string(L, reply);
    else if (is_array_of_strings(reply)) push_array(L, reply);
    else if (reply == Py_True) {
        lua.createtable(L, 0, 1);
        lua.pushlstring(L, "OK", 2);
        lua.setfield(L, -2, "ok");
    } else {
        lua.pushnil(L);
        lua.pushboolean(L, 1);
        return 2;
    }
    return 1;
}
