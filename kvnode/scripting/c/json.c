/* cjson.encode and cjson.decode for small values, with the default options. ../json.lua defines the results. */

#include "bridge.h"

/* Each of these characters is escaped with the letter at the same position. Escapes with \u are declined. */
static const char ESCAPED[8] = "\"\\/\b\t\n\f\r", LETTERS[8] = "\"\\/btnfr";

static int encode_string(Lua *L, Work *work, int at) {
    size_t size;
    const unsigned char *text = (const unsigned char *)lua.tolstring(L, at, &size);
    if (!spend(work, size) || 2 * size + 2 > sizeof work->data - work->size) return 0;
    char *to = work->data + work->size;
    *to++ = '"';
    for (; size--; text++) {
        if (*text >= 32 && *text != '"' && *text != '\\' && *text != '/' && *text != 127) *to++ = *text;
        else {
            const char *found = memchr(ESCAPED, *text, sizeof ESCAPED);
            if (!found) return 0;
            *to++ = '\\';
            *to++ = LETTERS[found - ESCAPED];
        }
    }
    *to++ = '"';
    work->size = to - work->data;
    return 1;
}

static int encode_number(Work *work, double number) {
    char text[32], *end = text + sizeof text;
    if (!isfinite(number)) return 0;
    if (fabs(number) >= 1e14 || number != (long long)number || (number == 0 && signbit(number)))
        return put(work, text, snprintf(text, sizeof text, "%.14g", number));
    char *start = format_integer(number, end);
    return put(work, start, end - start);
}

static int encode_value(Lua *L, Work *work, int at, int depth) {
    int type = lua.type(L, at);
    if (type == STRING) return encode_string(L, work, at);
    if (type == NUMBER) return encode_number(work, lua.tonumber(L, at));
    if (type == BOOLEAN) return lua.toboolean(L, at) ? put(work, "true", 4) : put(work, "false", 5);
    if (type != TABLE) return (type == NIL || lua.rawequal(L, at, JSON_NULL)) && put(work, "null", 4);
    Keys keys;
    if (!count_keys(L, work, at, depth, &keys)) return 0;
    if (!keys.count) return put(work, "{}", 2);
    int top = lua.gettop(L);
    const char *before = keys.is_array ? "[" : "{";
    for (lua.pushnil(L); lua.next(L, at); lua.settop(L, top + 1), before = ",") {
        if (!put(work, before, 1)) return 0;
        if (!keys.is_array && !(lua.type(L, top + 1) == STRING && encode_string(L, work, top + 1) && put(work, ":", 1)))
            return 0;
        if (!encode_value(L, work, top + 2, depth + 1)) return 0;
    }
    return put(work, keys.is_array ? "]" : "}", 1);
}

/* Skip whitespace, and return the next byte. Safety: No token contains a NUL, so reading stops at the text's end. */
static int peek(Work *work) {
    while (*work->at == ' ' || *work->at == '\n' || *work->at == '\t' || *work->at == '\r') work->at++;
    return *work->at;
}

/* Skip a token if it is next. */
static int skip(Work *work, const char *token) {
    size_t size = strlen(token);
    if (peek(work) != *token || strncmp((const char *)work->at, token, size)) return 0;
    work->at += size;
    return 1;
}

/* Safety: The buffer is large enough, because the size of the whole text is within the budget. */
static int decode_string(Lua *L, Work *work) {
    if (!skip(work, "\"") || !spend(work, STRING_COST)) return 0;
    const unsigned char *at = work->at;
    char *to = work->data;
    for (; *at != '"'; at++) {
        if (!*at) return 0;
        if (*at != '\\') *to++ = *at;
        else {
            const char *found = memchr(LETTERS, *++at, sizeof LETTERS);
            if (!found) return 0;
            *to++ = ESCAPED[found - LETTERS];
        }
    }
    work->at = at + 1;
    return lua.pushlstring(L, work->data, to - work->data), 1;
}

static int decode_number(Lua *L, Work *work) {
    const char *start = (const char *)work->at;
    char *end;
    lua.pushnumber(L, strtod(start, &end));
    work->at = (const unsigned char *)end;
    return end == start + strspn(start, "0123456789+-.eE");
}

static int decode_value(Lua *L, Work *work, int depth) {
    int code = peek(work);
    if (!spend(work, ITEM_COST)) return 0;
    if (code == '"') return decode_string(L, work);
    if (code == '-' || (code >= '0' && code <= '9')) return decode_number(L, work);
    if (skip(work, "true") || skip(work, "false")) return lua.pushboolean(L, code == 't'), 1;
    if (skip(work, "null")) return lua.pushvalue(L, JSON_NULL), 1;
    if (depth >= DEPTH_MAX || !spend(work, TABLE_COST) || !(skip(work, "[") || skip(work, "{"))) return 0;
    const char *closing = code == '[' ? "]" : "}";
    lua.createtable(L, 0, 0); /* The table must grow as it does in Lua, or its keys would have another order. */
    if (skip(work, closing)) return 1;
    for (int i = 1;; i++) {
        if (code == '{' && !(decode_string(L, work) && skip(work, ":"))) return 0;
        if (!decode_value(L, work, depth + 1)) return 0;
        if (code == '{') lua.rawset(L, -3);
        else lua.rawseti(L, -2, i);
        if (!skip(work, ",")) return skip(work, closing);
    }
}

int json_encode(Lua *L) { return write_whole(L, encode_value); }
int json_decode(Lua *L) { return read_whole(L, decode_value); }
