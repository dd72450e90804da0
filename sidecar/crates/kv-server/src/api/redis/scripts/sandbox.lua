-- Builds the environment of scripts, after that of Redis 7.0. It has no files, modules, coroutines or `load`.
local native, cjson, version = ...
local catch, find_plain, rehearse = native.catch, native.find_plain, native.rehearse

-- Scripts share this state, so they get views of its tables. What they assign stays in the view until they end.
-- This maps each view to its table.
local viewed = {}

local function view_of(contents)
  local view = setmetatable({}, {__index = contents, __metatable = false})
  viewed[view] = contents
  return view
end

local function clear_views()
  for view in pairs(viewed) do
    for key in pairs(view) do view[key] = nil end
  end
end

local function rawget_viewed(target, key)
  local value = rawget(target, key)
  if value == nil and viewed[target] then return rawget(viewed[target], key) end
  return value
end
local function next_viewed(target, key) return next(viewed[target] or target, key) end
local function pairs_viewed(target)
  if viewed[target] then return next_viewed, target, nil end
  return pairs(target)
end

-- Stops a script that reads one of these names, which Redis has. `otherwise` handles the other unknown names.
local function lacking(names, contents, otherwise)
  local is_lacking = {}
  for _, name in ipairs(names) do is_lacking[name] = true end
  return setmetatable(contents, {__index = function(_, name)
    if is_lacking[name] then native.refuse() end
    if otherwise then otherwise(name) end
  end})
end

-- As in Redis, `pcall` returns only the text of an error reply.
local function finish_pcall(is_ok, ...)
  if is_ok then return true, ... end
  local failure = catch((...))
  local text = type(failure) == "table" and rawget(failure, "err")
  return false, type(text) == "string" and text or failure
end

-- The handler runs after the stack has unwound, because Lua calls no hooks while it handles an error of a hook.
local function finish_xpcall(handler, is_ok, ...)
  if is_ok then return true, ... end
  return false, (select(2, finish_pcall(pcall(handler, catch((...))))))
end

-- The timer cannot interrupt a C function, so the functions that could take long are checked first.
-- Each gets exactly the numbers that were checked, because Lua's conversion to an integer can overflow.
local find, match, gmatch, gsub = string.find, string.match, string.gmatch, string.gsub
local len, rep, sub, max, min, modf = string.len, string.rep, string.sub, math.max, math.min, math.modf
local MAX_MATCHES = 2 ^ 30

local function first_position(text, start)
  start = modf(start or 1)
  return min(len(text) + 1, max(1, start < 0 and len(text) + start + 1 or start))
end
function string.find(text, pattern, start, is_plain)
  start = first_position(text, start)
  if is_plain or not find(match(pattern, "%Z*"), "[$*+?.([%%^-]") then
    local position = find_plain(text, pattern, start)
    if not position then return nil end
    return position, position + len(pattern) - 1
  end
  rehearse(text, pattern, start, 1, 0)
  return find(text, pattern, start)
end
function string.match(text, pattern, start)
  start = first_position(text, start)
  rehearse(text, pattern, start, 1, 0)
  return match(text, pattern, start)
end
function string.gmatch(text, pattern)
  -- Only here is a leading caret an ordinary character.
  rehearse(text, sub(pattern, 1, 1) == "^" and "%" .. pattern or pattern, 1, MAX_MATCHES, 0)
  return gmatch(text, pattern)
end
function string.rep(text, count)
  return text == "" and text or rep(text, count)
end

-- Each level of `gsub` takes 9 KiB of the thread's stack.
local depth = 0
function string.gsub(text, pattern, replacement, limit)
  limit = min(MAX_MATCHES, max(0, (modf(limit or MAX_MATCHES))))
  rehearse(text, pattern, 1, limit, type(replacement) == "string" and #replacement or 0)
  assert(depth < 8, "string.gsub is nested too deeply")
  depth = depth + 1
  local is_ok, result, count = pcall(gsub, text, pattern, replacement, limit)
  depth = depth - 1
  if not is_ok then error(result, 0) end
  return result, count
end
string.dump, string.gfind = nil, string.gmatch

-- These three loop over a range that need not exist, and Lua 5.1 does not check it for overflow.
local MAX_INDEX, abs, insert, remove, sort = 2 ^ 20, math.abs, table.insert, table.remove, table.sort
local function check_index(index)
  assert(abs(index) <= MAX_INDEX, "table index is out of range")
end
function table.insert(list, ...)
  check_index(#list)
  if select("#", ...) > 1 then check_index((...)) end
  return insert(list, ...)
end
function table.remove(list, ...)
  check_index(#list)
  return remove(list, ...)
end
local function checked_unpack(list, first, last)
  check_index(first or 1)
  check_index(last or #list)
  return unpack(list, first, last)
end

-- A comparison in Lua lets the timer interrupt a long sort.
local function is_less(left, right) return left < right end
function table.sort(list, compare)
  return sort(list, compare and function(left, right) return compare(left, right) end or is_less)
end
table.foreach, table.foreachi = nil, nil

local major, minor, patch = match(version, "(%d+)%.(%d+)%.(%d+)")
local redis = lacking({"acl_check_cmd", "breakpoint", "debug"}, {
  LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3,
  REPL_NONE = 0, REPL_AOF = 1, REPL_SLAVE = 2, REPL_REPLICA = 2, REPL_ALL = 3,
  REDIS_VERSION = version, REDIS_VERSION_NUM = major * 65536 + minor * 256 + patch,
  sha1hex = native.sha1hex,
})
function redis.error_reply(text)
  text = match(text, "^%-?(.*)")
  return {err = find(text, " ", 1, true) and text or "ERR " .. text}
end
function redis.status_reply(text) return {ok = text} end
function redis.replicate_commands() return true end
-- The message is dropped, because it may hold the application's data.
function redis.log() end
function redis.set_repl(targets)
  if targets ~= redis.REPL_ALL and targets ~= redis.REPL_REPLICA then native.refuse() end
end

lacking({
  "new", "decode_invalid_numbers", "decode_max_depth", "encode_invalid_numbers", "encode_keep_buffer",
  "encode_max_depth", "encode_number_precision", "encode_sparse_array",
}, cjson)

local globals = lacking({
  "bit", "cmsgpack", "struct", "coroutine", "collectgarbage", "gcinfo", "getfenv", "setfenv", "load", "loadstring",
}, {
  _VERSION = _VERSION, assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs,
  next = next_viewed, pairs = pairs_viewed, rawequal = rawequal, select = select, setmetatable = setmetatable,
  tonumber = tonumber, tostring = tostring, type = type, unpack = checked_unpack,
  cjson = view_of(cjson), math = view_of(math), redis = view_of(redis),
  string = view_of(lacking({"dump"}, string)), table = view_of(lacking({"foreach", "foreachi"}, table)),
  pcall = function(...) return finish_pcall(pcall(...)) end,
  xpcall = function(body, handler) return finish_xpcall(handler, pcall(body)) end,
  rawget = rawget_viewed, rawset = rawset,
}, function(name)
  error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 3)
end)
globals._G, globals.server = view_of(globals), globals.redis
local string_metatable = getmetatable("")
string_metatable.__index = globals.string
string_metatable.__metatable = view_of({__index = globals.string})

return globals, redis, clear_views
