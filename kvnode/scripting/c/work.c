/* Bounds the time, memory and stack that one conversion takes. */

#include "bridge.h"

/* Safety: In a large heap, creating one string or finding a table's next key can be slow. */
int has_small_heap(Lua *L, const State *state) { return lua.gc(L, GC_COUNT, 0) < state->heap_kib_max; }

/* A conversion takes exactly one argument. Each level of nesting needs at most three slots of Lua's stack. */
int begin_work(Lua *L, Work *work) {
    work->cost = work->size = 0;
    return lua.gettop(L) == 1 && has_small_heap(L, lua.touserdata(L, STATE)) && lua.checkstack(L, 3 * (DEPTH_MAX + 2));
}

/* Check the clock once for each budget that has been spent, also on declined work. This can raise a Lua error. */
void end_work(Lua *L, Work *work) {
    State *state = lua.touserdata(L, STATE);
    if ((state->unchecked += work->cost) < BUDGET) return;
    state->unchecked = 0;
    lua.pushvalue(L, CHECK_TIME);
    lua.call(L, 0, 0);
}

/* Count a table's keys, and pay for its items. An array has the keys 1, 2, 3 and so on, in that order. */
int count_keys(Lua *L, Work *work, int at, int depth, Keys *keys) {
    *keys = (Keys){0, 0, 1};
    if (depth >= DEPTH_MAX || !spend(work, TABLE_COST)) return 0;
    for (lua.pushnil(L); lua.next(L, at); lua.settop(L, -2)) {
        if (!spend(work, ITEM_COST)) return 0;
        int is_number = lua.type(L, -2) == NUMBER;
        keys->count++;
        keys->numbers += is_number;
        keys->is_array &= is_number && lua.tonumber(L, -2) == keys->count;
    }
    return 1;
}

/* Return the encoding of the only argument to Lua, or decline. */
int write_whole(Lua *L, Writer write) {
    Work work;
    int is_done = begin_work(L, &work) && write(L, &work, 1, 0);
    lua.settop(L, 0);
    if (is_done) lua.pushlstring(L, work.data, work.size);
    work.cost += STRING_COST;
    end_work(L, &work);
    return is_done;
}

/* Return to Lua the one value that the only argument encodes, or decline. A Lua string has a NUL after its end. */
int read_whole(Lua *L, Reader read) {
    Work work;
    size_t size;
    if (!begin_work(L, &work) || lua.type(L, 1) != STRING) return 0;
    work.at = (const unsigned char *)lua.tolstring(L, 1, &size);
    work.end = work.at + size;
    if (!spend(&work, size)) return 0;
    int is_done = read(L, &work, 0) && work.at == work.end;
    if (!is_done) lua.settop(L, 0);
    end_work(L, &work);
    return is_done;
}

/* Write up to 20 characters in front of `end`, and return the first. */
char *format_integer(long long value, char *end) {
    unsigned long long rest = value < 0 ? -(unsigned long long)value : (unsigned long long)value;
    do *--end = '0' + rest % 10;
    while (rest /= 10);
    if (value < 0) *--end = '-';
    return end;
}
