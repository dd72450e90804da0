-- Builds the environment of a script. It has no files, modules, coroutines or `load`.
local run_command, sha1hex, check_time, check_pattern, refuse_library = ...

-- A script must not catch its own timeout.
local function finish_protected_call(...)
  check_time()
  return ...
end

-- The timer cannot interrupt a C function, so the functions that could take long are checked first.
local find, gsub, rep = string.find, string.gsub, string.rep
for _, name in ipairs({"match", "gmatch"}) do
  local original = string[name]
  string[name] = function(text, pattern, ...)
    check_pattern(#tostring(text), pattern, 0, false)
    return original(text, pattern, ...)
  end
end
function string.find(text, pattern, start, is_plain)
  check_pattern(#tostring(text), pattern, 0, not not is_plain)
  return find(text, pattern, start, is_plain)
end
function string.rep(text, count)
  return text == "" and text or rep(text, count)
end

-- These three loop over a range that need not exist, and Lua 5.1 does not check it for overflow.
local MAX_INDEX, abs = 2 ^ 20, math.abs
local function check_index(index)
  assert(abs(index) <= MAX_INDEX, "table index is out of range")
end
for _, name in ipairs({"insert", "remove"}) do
  local original = table[name]
  table[name] = function(list, ...)
    check_index(#list)
    if select("#", ...) > 1 then check_index((...)) end
    return original(list, ...)
  end
end
local function checked_unpack(list, first, last)
  check_index(first or 1)
  check_index(last or #list)
  return unpack(list, first, last)
end
table.foreach, table.foreachi = nil, nil

-- Each level of `gsub` takes 9 KiB of the thread's stack.
local depth = 0
function string.gsub(text, pattern, replacement, limit)
  check_pattern(#tostring(text), pattern, #tostring(replacement), false)
  assert(depth < 8, "string.gsub is nested too deeply")
  depth = depth + 1
  local is_ok, result, count = finish_protected_call(pcall(gsub, text, pattern, replacement, limit))
  depth = depth - 1
  if not is_ok then error(result, 0) end
  return result, count
end
string.dump, string.gfind = nil, nil

local redis = {pcall = run_command, sha1hex = sha1hex}
function redis.call(...)
  local reply = run_command(...)
  if type(reply) == "table" and reply.err then error(reply) end
  return reply
end
function redis.error_reply(text) return {err = text} end
function redis.status_reply(text) return {ok = text} end
function redis.replicate_commands() return true end

local environment = {
  assert = assert, error = error, getmetatable = getmetatable, ipairs = ipairs, math = math, next = next,
  pairs = pairs, rawequal = rawequal, rawget = rawget, rawset = rawset, redis = redis, select = select,
  server = redis, setmetatable = setmetatable, string = string, table = table, tonumber = tonumber,
  tostring = tostring, type = type, unpack = checked_unpack,
  pcall = function(...) return finish_protected_call(pcall(...)) end,
}
environment._G = environment
setmetatable(environment, {
  __index = function(_, name)
    if name == "cjson" or name == "cmsgpack" or name == "struct" or name == "bit" then refuse_library() end
    error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
  end,
})
return environment, pcall
