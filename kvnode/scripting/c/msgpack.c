/* cmsgpack.pack and cmsgpack.unpack for one small value. ../msgpack.lua defines the results. */

#include "bridge.h"

typedef union { float number; uint32_t bits; } Narrow;
typedef union { double number; uint64_t bits; } Wide;

/* Write a code, and then the low `size` bytes of `value`, most significant first. */
static int put_code(Work *work, int code, uint64_t value, int size) {
    unsigned char bytes[9] = {code};
    for (int i = size; i; value >>= 8) bytes[i--] = value;
    return put(work, bytes, 1 + size);
}

static int pack_number(Work *work, double number) {
    if (!(fabs(number) < 0x1p63)) return 0;
    long long value = number;
    if (value != number) {
        Narrow narrow = {number};
        Wide wide = {number};
        return narrow.number == number ? put_code(work, 0xCA, narrow.bits, 4) : put_code(work, 0xCB, wide.bits, 8);
    }
    if (value >= -32 && value < 128) return put_code(work, value & 0xFF, 0, 0);
    int power = 0; /* The integer takes 2 ** power bytes. */
    while (power < 3 && (value > 0 ? value >> (8 << power) : ~value >> ((8 << power) - 1))) power++;
    return put_code(work, (value > 0 ? 0xCC : 0xD0) + power, value, 1 << power);
}

static int pack_value(Lua *L, Work *work, int at, int depth) {
    int type = lua.type(L, at);
    if (type == NUMBER) return pack_number(work, lua.tonumber(L, at));
    if (type == STRING) {
        size_t size;
        const char *text = lua.tolstring(L, at, &size);
        if (!spend(work, size)) return 0;
        int width = size < 32 ? 0 : size < 256 ? 1 : 2;
        return put_code(work, width ? 0xD8 + width : 0xA0 + (int)size, size, width) && put(work, text, size);
    }
    if (type != TABLE) return put_code(work, type == BOOLEAN ? 0xC2 + lua.toboolean(L, at) : 0xC0, 0, 0);
    Keys keys;
    if (!count_keys(L, work, at, depth, &keys)) return 0;
    if (!keys.is_array && keys.numbers == keys.count) return 0; /* This may be an array with keys out of order. */
    int code = keys.count < 16 ? (keys.is_array ? 0x90 : 0x80) + keys.count : keys.is_array ? 0xDC : 0xDE;
    if (!put_code(work, code, keys.count, keys.count < 16 ? 0 : 2)) return 0;
    int top = lua.gettop(L);
    for (lua.pushnil(L); lua.next(L, at); lua.settop(L, top + 1)) {
        if (!keys.is_array && !pack_value(L, work, top + 1, depth + 1)) return 0;
        if (!pack_value(L, work, top + 2, depth + 1)) return 0;
    }
    return 1;
}

static int unpack_number(Lua *L, int code, uint64_t bits, int width) {
    int shift = 64 - 8 * width;
    double number;
    if (code == 0xCA) number = (Narrow){.bits = bits}.number;
    else if (code == 0xCB) number = (Wide){.bits = bits}.number;
    else if (code < 0xD0) number = bits;
    else number = (int64_t)(bits << shift) >> shift;
    lua.pushnumber(L, number);
    return !isnan(number);
}

static int unpack_value(Lua *L, Work *work, int depth) {
    if (work->at == work->end || !spend(work, ITEM_COST)) return 0;
    int code = *work->at++, is_number = code >= 0xCA && code <= 0xD3, width = 0;
    if (code < 0x80 || code >= 0xE0) return lua.pushnumber(L, code < 0x80 ? code : code - 256), 1;
    if (code == 0xC0) return lua.pushnil(L), 1;
    if (code == 0xC2 || code == 0xC3) return lua.pushboolean(L, code == 0xC3), 1;
    if (code >= 0xDC) width = 2 << (code & 1);
    else if (code >= 0xD9) width = 1 << (code - 0xD9);
    else if (is_number) width = 1 << (code & 3);
    else if (code >= 0xC0) return 0;
    if (work->end - work->at < width) return 0;
    uint64_t value = width ? 0 : code & (code >= 0xA0 ? 31 : 15);
    for (int i = 0; i < width; i++) value = value << 8 | *work->at++;
    if (is_number) return unpack_number(L, code, value, width);
    if (value > (uint64_t)(work->end - work->at)) return 0;
    if (code >= 0xA0 && code <= 0xDB) {
        lua.pushlstring(L, (const char *)work->at, value);
        work->at += value;
        return spend(work, STRING_COST);
    }
    if (depth >= DEPTH_MAX || !spend(work, TABLE_COST)) return 0;
    int is_map = code < 0x90 || code >= 0xDE;
    lua.createtable(L, 0, 0); /* The table must grow as it does in Lua, or its keys would have another order. */
    for (int i = 1; i <= (int)value; i++) {
        if (!unpack_value(L, work, depth + 1)) return 0;
        if (!is_map) lua.rawseti(L, -2, i);
        else if (lua.type(L, -1) == STRING && unpack_value(L, work, depth + 1)) lua.rawset(L, -3);
        else return 0;
    }
    return 1;
}

int msgpack_pack(Lua *L) { return write_whole(L, pack_value); }
int msgpack_unpack(Lua *L) { return read_whole(L, unpack_value); }
