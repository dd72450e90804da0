-- `cjson`, with the settings of Redis. In Lua, it is subject to the script's limits on time and memory.
local null = ...

-- These are Lua's own functions, which the sandbox replaces later. Each pattern here takes linear time.
local char, format, gsub, match = string.char, string.format, string.gsub, string.match
local concat, floor, huge = table.concat, math.floor, math.huge

local MAX_DEPTH = 1000
local LITERALS = {["true"] = true, ["false"] = false, null = null}
local UNESCAPED = {['"'] = '"', ["\\"] = "\\", ["/"] = "/", b = "\b", f = "\f", n = "\n", r = "\r", t = "\t"}
local ESCAPES = {["\127"] = "\\u007f"}
for code = 0, 31 do ESCAPES[char(code)] = format("\\u%04x", code) end
for letter, character in pairs(UNESCAPED) do ESCAPES[character] = "\\" .. letter end

local function fail_encoding(value, reason) error("Cannot serialise " .. type(value) .. ": " .. reason, 0) end

-- Returns 0 for a table that is encoded as an object.
local function array_length(value)
  local count, last = 0, 0
  for key in pairs(value) do
    if type(key) ~= "number" or key < 1 or floor(key) ~= key then return 0 end
    count = count + 1
    if key > last then last = key end
  end
  if last > 10 and last > 2 * count then fail_encoding(value, "excessively sparse array") end
  return last
end

local function encode(value, depth)
  local kind = type(value)
  if kind == "string" then return '"' .. gsub(value, '[%c"\\/]', ESCAPES) .. '"' end
  if value == nil or value == null then return "null" end
  if value ~= value or value == huge or value == -huge then fail_encoding(value, "must not be NaN or Inf") end
  if kind == "number" or kind == "boolean" then return tostring(value) end
  if kind ~= "table" then fail_encoding(value, "type not supported") end
  if depth > MAX_DEPTH then error("Cannot serialise, excessive nesting (" .. depth .. ")", 0) end
  local items = {}
  for index = 1, array_length(value) do items[index] = encode(rawget(value, index), depth + 1) end
  if items[1] then return "[" .. concat(items, ",") .. "]" end
  for key, item in pairs(value) do
    if type(key) ~= "string" and type(key) ~= "number" then
      fail_encoding(key, "table key must be a number or string")
    end
    items[#items + 1] = encode(tostring(key)) .. ":" .. encode(item, depth + 1)
  end
  return "{" .. concat(items, ",") .. "}"
end

local function fail_decoding(expected, position)
  error("Expected " .. expected .. " but found invalid token at character " .. position, 0)
end

local function to_utf8(code)
  if code < 0x80 then return char(code) end
  local tail, room = "", 0x40
  repeat
    tail = char(0x80 + code % 0x40) .. tail
    code, room = floor(code / 0x40), room / 2
  until code < room
  return char(0x100 - 2 * room + code) .. tail
end

-- Each of these readers returns a value and the position after it.
local function read_escape(json, at)
  local character = UNESCAPED[match(json, "^\\(.)", at)]
  if character then return character, at + 2 end
  local high, low = match(json, "^\\u([dD][89abAB]%x%x)\\u([dD][c-fC-F]%x%x)", at)
  if high then
    return to_utf8(0x10000 + tonumber(high, 16) % 0x400 * 0x400 + tonumber(low, 16) % 0x400), at + 12
  end
  local unit = tonumber(match(json, "^\\u(%x%x%x%x)", at) or "", 16)
  if not unit or unit >= 0xd800 and unit < 0xe000 then fail_decoding("the rest of a string", at) end
  return to_utf8(unit), at + 6
end

local function read_string(json, at)
  local parts
  while true do
    local text, stop, quote = match(json, '^([^"\\%z]*)()("?)', at)
    if quote == '"' then return parts and concat(parts) .. text or text, stop + 1 end
    parts = parts or {}
    parts[#parts + 1] = text
    parts[#parts + 1], at = read_escape(json, stop)
  end
end

local function peek(json, at) return match(json, "^[ \t\r\n]*()(.?)", at) end

local function skip(json, at, expected, name)
  local position, character = peek(json, at)
  if character ~= expected then fail_decoding(name, position) end
  return position + 1
end

local function read_value(json, start, depth)
  local at, first = peek(json, start)
  if first == '"' then return read_string(json, at + 1) end
  if first ~= "[" and first ~= "{" then
    local word = match(json, "^[%w+-][%w+.-]*", at)
    local value = tonumber(word) or LITERALS[word]
    if value == nil then fail_decoding("value", at) end
    return value, at + #word
  end
  if depth > MAX_DEPTH then error("Found too many nested data structures (" .. depth .. ")", 0) end
  local items, count, last = {}, 0, first == "[" and "]" or "}"
  local next_character
  at, next_character = peek(json, at + 1)
  while next_character ~= last do
    if count > 0 then at = skip(json, at, ",", "comma") end
    count = count + 1
    local key = count
    if first == "{" then
      key, at = read_string(json, skip(json, at, '"', "object key string"))
      at = skip(json, at, ":", "colon")
    end
    items[key], at = read_value(json, at, depth + 1)
    at, next_character = peek(json, at)
  end
  return items, at + 1
end

local cjson = {null = null}
function cjson.encode(value) return encode(value, 1) end
function cjson.decode(json)
  local value, at = read_value(json, 1, 1)
  skip(json, at, "", "the end")
  return value
end
return cjson
