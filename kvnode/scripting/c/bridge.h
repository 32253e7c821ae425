/* The bridge is an optional C module that does the sandbox's most frequent work faster. See ../bridge.py.

   Each of its Lua functions handles only small, valid input. Otherwise it *declines*: it returns nothing and has
   changed nothing, and its caller continues in Lua or Python. All error messages and limits therefore stay there.

   Safety: A Lua error jumps over C frames, and any Lua function that allocates can raise one. No such function is
   called while this module holds the GIL or owns a reference.
   Safety: No function here runs a script's code. All access to tables is raw. */

#define PY_SSIZE_T_CLEAN
#include <Python.h>
#include <math.h>

/* lupa installs no headers, so these declarations repeat those of Lua 5.1.5. module.c finds the functions. */
typedef struct lua_State Lua;
typedef int (*Function)(Lua *);
enum { NIL, BOOLEAN, NUMBER = 3, STRING, TABLE, GLOBALS = -10002, GC_COUNT = 3 };
#define UPVALUE(number) (GLOBALS - (number))
#define API(X) \
    X(void, call, Lua *, int, int) X(int, checkstack, Lua *, int) X(int, cpcall, Lua *, Function, void *) \
    X(void, createtable, Lua *, int, int) X(int, gc, Lua *, int, int) X(int, gettop, Lua *) X(int, next, Lua *, int) \
    X(void *, newuserdata, Lua *, size_t) X(void, pushboolean, Lua *, int) X(void, pushcclosure, Lua *, Function, int) \
    X(void, pushlstring, Lua *, const char *, size_t) X(void, pushnil, Lua *) X(void, pushnumber, Lua *, double) \
    X(void, pushvalue, Lua *, int) X(int, rawequal, Lua *, int, int) \
    X(void, rawset, Lua *, int) X(void, rawseti, Lua *, int, int) X(void, setfield, Lua *, int, const char *) \
    X(void, settop, Lua *, int) X(int, toboolean, Lua *, int) X(const char *, tolstring, Lua *, int, size_t *) \
    X(double, tonumber, Lua *, int) X(void *, touserdata, Lua *, int) X(int, type, Lua *, int)
#define DECLARE(result, name, ...) result (*name)(__VA_ARGS__);
extern struct Api { API(DECLARE) } lua;

/* Every function has these upvalues: its runtime's State, cjson.null and guard.check_time. */
enum { STATE = UPVALUE(1), JSON_NULL = UPVALUE(2), CHECK_TIME = UPVALUE(3) };

/* The items of the list through which Python and this module exchange objects. bridge.py describes them. */
enum { CALLBACK, REPLY, SLOTS };

typedef struct {
    PyObject *slots; /* Python keeps this list alive as long as it uses the runtime. */
    double heap_kib_max;
    size_t unchecked; /* This is the cost of all work since the last check of the clock. */
} State;

/* Safety: The hook does not run inside C, so each conversion has a budget. A string costs its size besides. */
enum { BUDGET = 16384, ITEM_COST = 16, STRING_COST = 48, TABLE_COST = 192, DEPTH_MAX = 8 };

/* One conversion. It reads from `at` up to `end`, or writes `size` bytes to `data`. */
typedef struct {
    size_t cost, size;
    const unsigned char *at, *end;
    char data[BUDGET];
} Work;

/* These are in work.c. Except for `end_work` and `format_integer`, each returns 0 if the caller must decline. */
typedef int (*Writer)(Lua *, Work *, int at, int depth);
typedef int (*Reader)(Lua *, Work *, int depth);
typedef struct { int count, numbers, is_array; } Keys;
int has_small_heap(Lua *L, const State *state);
int begin_work(Lua *L, Work *work);
void end_work(Lua *L, Work *work);
int count_keys(Lua *L, Work *work, int at, int depth, Keys *keys);
int write_whole(Lua *L, Writer write);
int read_whole(Lua *L, Reader read);
char *format_integer(long long value, char *end);

static inline int spend(Work *work, size_t cost) { return (work->cost += cost) <= BUDGET; }

static inline int put(Work *work, const void *data, size_t size) {
    if (size > sizeof work->data - work->size) return 0;
    memcpy(work->data + work->size, data, size);
    work->size += size;
    return 1;
}

/* These are the functions that the sandbox calls. */
int run_command(Lua *L), json_encode(Lua *L), json_decode(Lua *L), msgpack_pack(Lua *L), msgpack_unpack(Lua *L);
