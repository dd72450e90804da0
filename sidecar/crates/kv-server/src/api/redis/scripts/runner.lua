-- Compiles and runs scripts. A function that fails returns the text of an error reply first.
local native, globals, redis, clear_views = ...
local compiled = {}

local FLAGS = {
  ["no-writes"] = true, ["allow-oom"] = true, ["allow-stale"] = true, ["no-cluster"] = true,
  ["allow-cross-slot-keys"] = true,
}

-- Reads a first line such as `#!lua flags=no-writes`.
local function read_shebang(line, script)
  local engine, options = line:match("^(%S*)(.*)")
  if engine ~= "#!lua" then return "ERR Unexpected engine in script shebang: " .. engine end
  script.may_write = true
  for option in options:gmatch("%S+") do
    if option:sub(1, 6) ~= "flags=" then return "ERR Unknown lua shebang option: " .. option end
    for flag in option:sub(7):gmatch("[^,]+") do
      if not FLAGS[flag] then return "ERR Unexpected flag in script shebang: " .. flag end
      if flag == "no-writes" then script.may_write = false end
    end
  end
end

local function compile(digest, source)
  local script = {}
  if source:sub(1, 2) == "#!" then
    local line_end = source:find("\n", 1, true)
    if not line_end then return "ERR Invalid script shebang" end
    local failure = read_shebang(source:sub(1, line_end - 1), script)
    if failure then return failure end
    source = source:sub(line_end)
  end
  -- After a space, Lua accepts only text. It does not verify bytecode.
  local body, failure = loadstring(" " .. source, "@user_script")
  if not body then return "ERR Error compiling script (new function): " .. native.catch(failure) end
  script.body = setfenv(body, globals._G)
  compiled[digest] = script
end

-- Finds the script's innermost call, from the position that `error` puts before a message.
local location
local function note_location(failure)
  for level = 3, 16 do
    location = string.match(select(2, pcall(error, "", level)), "^user_script:%d+")
    if location then break end
  end
  return failure
end

local function describe(failure, digest)
  local text = type(failure) ~= "table" and "ERR " .. tostring(failure) or rawget(failure, "err")
  if type(text) ~= "string" then text = "ERR unknown error" end
  return text .. " script: " .. digest .. (location and ", on @" .. location or "") .. "."
end

local may_write, configure
function redis.setresp(protocol)
  if protocol ~= 2 and protocol ~= 3 then error({err = "ERR RESP version must be 2 or 3."}) end
  configure(may_write, protocol == 3)
end

-- Returns nil and the script's result if it succeeds.
local function run(digest, source, is_read_only, ...)
  local failure = not compiled[digest] and compile(digest, source)
  if failure then return failure end
  local script = compiled[digest]
  if script.may_write and is_read_only then
    return "ERR Can not execute a script with write flag using *_ro command."
  end
  may_write = script.may_write ~= false and not is_read_only
  globals.KEYS, globals.ARGV, redis.call, redis.pcall, configure = ...
  configure(may_write, false)
  local is_ok, result = xpcall(script.body, note_location)
  if not is_ok then failure = describe(native.catch(result), digest) end
  globals.KEYS, globals.ARGV = nil, nil
  clear_views()
  return failure or nil, result
end

return {compile = compile, run = run}
