/* The Python module, which finds lupa's Lua and adds the bridge's functions to a runtime. See ../_bridge.pyi. */

#include "bridge.h"
#include <dlfcn.h>

struct Api lua;

/* set_heap_limit(kib) makes the functions decline while the runtime uses at least that much memory. */
static int set_heap_limit(Lua *L) {
    State *state = lua.touserdata(L, STATE);
    state->heap_kib_max = lua.tonumber(L, 1);
    return 0;
}

/* open_bridge(null, check_time) returns the table of functions. */
static int open_bridge(Lua *L) {
    static const struct { const char *name; Function function; } functions[] = {
#define NAMED(function) {#function, function}
        NAMED(set_heap_limit), NAMED(run_command),
        NAMED(json_encode), NAMED(json_decode), NAMED(msgpack_pack), NAMED(msgpack_unpack),
    };
    lua.settop(L, 2);
    lua.createtable(L, 0, 0);
    for (size_t i = 0; i < sizeof functions / sizeof *functions; i++) {
        lua.pushvalue(L, STATE);
        lua.pushvalue(L, 1);
        lua.pushvalue(L, 2);
        lua.pushcclosure(L, functions[i].function, 3);
        lua.setfield(L, 3, functions[i].name);
    }
    return 1;
}

static int define_global(Lua *L) {
    State *state = lua.newuserdata(L, sizeof *state);
    *state = (State){.slots = lua.touserdata(L, 1)};
    lua.pushcclosure(L, open_bridge, 1);
    lua.setfield(L, GLOBALS, "open_bridge");
    return 0;
}

/* Return a symbol of the library, or NULL. A global symbol of another Lua might be the one that lupa really calls. */
static void *find(void *library, const char *name) {
    void *own = dlsym(library, name), *global = dlsym(RTLD_DEFAULT, name);
    return !global || global == own ? own : NULL;
}

static PyObject *bind_to(PyObject *module, PyObject *path) {
    static const char release[] = "$Lua: Lua 5.1.5 ";
    const char *name = PyBytes_AsString(path);
    if (!name) return NULL;
    void *library = dlopen(name, RTLD_NOW | RTLD_NOLOAD);
    if (!library) Py_RETURN_FALSE;
    const char *identity = find(library, "lua_ident");
    int is_complete = identity && !strncmp(identity, release, sizeof release - 1);
    struct Api found;
#define FIND(result, name, ...) is_complete &= (found.name = find(library, "lua_" #name)) != NULL;
    API(FIND)
    if (is_complete) lua = found; /* The library stays open. */
    else dlclose(library);
    return PyBool_FromLong(is_complete);
}

static PyObject *install(PyObject *module, PyObject *arguments) {
    unsigned long long address;
    PyObject *slots;
    if (!PyArg_ParseTuple(arguments, "KO!", &address, &PyList_Type, &slots)) return NULL;
    if (!lua.cpcall || PyList_GET_SIZE(slots) != SLOTS) return PyErr_Format(PyExc_ValueError, "cannot install");
    /* This call is protected, so no Lua error jumps over the frames that hold the GIL. */
    if (lua.cpcall((Lua *)(uintptr_t)address, define_global, slots)) return PyErr_NoMemory();
    Py_RETURN_NONE;
}

static PyMethodDef methods[] = {{"bind_to", bind_to, METH_O}, {"install", install, METH_VARARGS}, {NULL}};
static PyModuleDef definition = {PyModuleDef_HEAD_INIT, "kvnode.scripting._bridge", NULL, -1, methods};

PyMODINIT_FUNC PyInit__bridge(void) { return PyModule_Create(&definition); }
