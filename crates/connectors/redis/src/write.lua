-- Writes rows. No row replaces one with a later event time, unless that is from the future.
--
-- The event time of an entry is kept beside it and lives as long:
--   hash            in the field '~<first field>'
--   sorted set      in the hash '<key>~times', by member
--   value           in '<key>~time'
-- What a row has removed leaves the time of that row in '<key>~gone:<entry>' for a while, '<key>~gone:' for
-- a whole key, so that no older row brings it back. While there are such keys, there is 'weir:gone'.
-- Where other values can make the same key, '<key>~owner' says whose it is (composite.rs), as long as the key
-- or the time of its removal lives. The owner of an entry is the field '~~owner:<entry>' of the hash that has
-- its time, so that both go together. Once the entry is removed, it is in '<key>~owner:<entry>' for a while.
-- A sink that orders by arrival keeps none of these, and its last row wins.
--
-- A call is carried out only right after the one before it. So it takes effect once, however many copies of
-- it are on their way, and never after Redis has lost earlier ones.
--
-- KEYS     as in open.lua
-- ARGV     token, life, the field of the subtask, the number of the call, operations, how many removals
--          of the subtask are done with them, 1 if the sink orders by arrival, and `Present::limits`
-- Returns  'fenced' with the newest token, 'lost',
--          or 'ok' with the operations that Redis refused: their numbers from 0, and why
--
-- Operations are one flat list (MessagePack costs Redis less than arguments), in runs of the same kind:
--   count, what, time to live (ms; 0 for ever), whether rows replace others, whether they are written again,
--   the words that all of them share, then each operation:
--     H  shares the count of fields and their names; key, times, a value per field or nil to remove it
--     F  as H, for plain rows: without nil, with a single time, and that from 1970 on
--     Z  shares the key; member, times, score
--     G  shares the key; member, times, longitude, latitude
--     S  key, times, value
--     h  shares the count of fields and their names; key, times       removes the fields
--     z  shares the key; member, times                                removes a member
--     s  key, times                                                   removes a key
--     P  channel, times, message
--     O  split, a list with one of these, the key, the entry (false for the whole key), whether that is a
--        field of a hash, whether it removes
--   'times' is the event time; if rows replace others, also the time up to which they do; if they are written
--   again, also the rest of their time to live
local call, try = redis.call, redis.pcall
local home, own, number = KEYS[1], ARGV[3], tonumber(ARGV[4])
local was = call('HMGET', home, 'token', 'life', own)
if was[1] and was[1] > ARGV[1] then
  return {'fenced', was[1]}
end
if was[1] ~= ARGV[1] or was[2] ~= ARGV[2] or tonumber(was[3] or 0) ~= number - 1 then
  return {'lost'}
end

local list, at = cmsgpack.unpack(ARGV[5]), 1
local answer, operation = {'ok'}, -1
-- Of the run, and of the operation.
local what, ttl, replaces, is_again
local time, limit, life
local has_gone = call('EXISTS', 'weir:gone') == 1

-- Whether Redis has refused a row. Only these errors are known to be the row's fault. Any other ends the
-- script, and the caller judges it.
local ROW_ERRORS = {'WRONGTYPE ', 'ERR invalid longitude,latitude pair', 'ERR value is not a valid float'}
local function is_bad(reply)
  if type(reply) ~= 'table' or not reply.err then
    return false
  end
  local is_row = false
  for _, start in ipairs(ROW_ERRORS) do
    is_row = is_row or string.sub(reply.err, 1, #start) == start
  end
  if not is_row then
    error(reply)
  end
  answer[#answer + 1] = operation
  answer[#answer + 1] = reply.err
  return true
end

-- Others may have written something strange there. Any row replaces it.
local function time_of(text)
  return tonumber(text) or 0
end

local present_after, present_until, lead_max = tonumber(ARGV[8]), tonumber(ARGV[9]), tonumber(ARGV[10])
-- Whether a stored time is later than the operation, and does not give way as in `Present::displaces`.
local function outlasts(text)
  local latest = time_of(text)
  return latest > limit
    and not (latest > present_until and present_after < limit and limit <= present_until
      and limit < latest - lead_max)
end

local OWNER_FIELD = '~~owner:'
local function is_owner_field(name)
  return string.sub(name, 1, #OWNER_FIELD) == OWNER_FIELD
end

local function read_times()
  time, limit, life = list[at], nil, ttl
  at = at + 1
  if replaces then
    limit = list[at]
    at = at + 1
  end
  if is_again then
    life = list[at]
    at = at + 1
  end
  limit = tonumber(limit or time)
end

-- Whether something later was removed.
local function is_gone(key, entry)
  if not has_gone then
    return false
  end
  for _, known in ipairs(call('MGET', key .. '~gone:' .. entry, key .. '~gone:')) do
    if known and outlasts(known) then
      return true
    end
  end
  return false
end

-- Whether the entry has a later time, or Redis refuses to say.
local function is_old(known, key, entry)
  if known then
    return is_bad(known) or outlasts(known)
  end
  return is_gone(key, entry)
end

-- Rows that are written again come in any order, and some of them may share the key: the youngest decides.
local function live(key)
  if life ~= 0 and not (is_again and call('PTTL', key) >= life) then
    call('PEXPIRE', key, life)
  end
end

local function bury(key, entry)
  if ttl ~= 0 then
    call('SET', key .. '~gone:' .. entry, time, 'PX', ttl)
    if call('PTTL', 'weir:gone') < ttl then
      call('SET', 'weir:gone', 1, 'PX', ttl)
    end
    has_gone = true
  end
end

local function write_hashes(count)
  local width = list[at]
  local first = list[at + 1]
  local own_time, words = '~' .. first, {}
  words[1] = own_time
  for field = 1, width do
    words[2 * field + 1] = list[at + field]
  end
  at = at + width + 1
  for _ = 1, count do
    operation = operation + 1
    local key, gone = list[at], nil
    at = at + 1
    read_times()
    if not is_old(try('HGET', key, own_time), key, first) then
      words[2] = time
      for field = 1, width do
        local value = list[at + field - 1]
        words[2 * field + 2] = value
        gone = gone or value == nil
      end
      local reply
      if gone then
        local set = {own_time, time}
        gone = {}
        for field = 1, width do
          local name, value = words[2 * field + 1], words[2 * field + 2]
          if value then
            set[#set + 1] = name
            set[#set + 1] = value
          else
            gone[#gone + 1] = name
          end
        end
        reply = try('HSET', key, unpack(set))
      else
        reply = try('HSET', key, unpack(words, 1, 2 * width + 2))
      end
      if not is_bad(reply) then
        if gone then
          call('HDEL', key, unpack(gone))
        end
        live(key)
      end
    end
    at = at + width
  end
end

-- Most rows of most jobs pass here, and Redis has one thread. Each call of a function, and each number that
-- is read from text, costs a row some percent. So one that is later than its entry needs neither.
local function write_plain_hashes(count)
  local list, try, type, unpack = list, try, type, unpack
  local width, first, before = list[at], list[at + 1], operation
  local own_time, expiry = '~' .. first, ttl ~= 0 and string.format('%.0f', ttl)
  -- The command. Key, time and values take the places of false.
  local words, last = {'HSET', false, own_time, false}, 2 * width + 4
  for field = 1, width do
    words[2 * field + 3], words[2 * field + 4] = list[at + field], false
  end
  local next_row = at + width + 1
  for row = 1, count do
    local item = next_row
    local key, stamp = list[item], list[item + 1]
    local known = try('HGET', key, own_time)
    -- Numbers of equal length sort as their texts do. A refusal is a table, of length 0.
    local is_newest = known and #known == #stamp and known <= stamp
    if not is_newest then
      operation, limit = before + row, stamp + 0
      is_newest = not is_old(known, key, first)
    end
    if is_newest then
      for word = 2, last, 2 do
        words[word], item = list[item], item + 1
      end
      local reply = try(unpack(words, 1, last))
      if type(reply) == 'table' then
        operation = before + row
        is_bad(reply)
      elseif expiry then
        call('PEXPIRE', key, expiry)
      end
    end
    next_row = next_row + width + 2
  end
  at, operation = next_row, before + count
end

-- Members of one sorted set, all in a few commands. Where Redis refuses one of them, each goes alone.
local function write_members(count)
  local key, width = list[at], what == 'Z' and 1 or 2
  local times, first = key .. '~times', operation
  local members, stamps, limits, values = {}, {}, {}, {}
  local longest = 0
  at = at + 1
  for row = 1, count do
    members[row] = list[at]
    at = at + 1
    read_times()
    stamps[row], limits[row], values[row] = time, limit, at
    longest = math.max(longest, life)
    at = at + width
  end

  local function put(from, to)
    operation = first + from
    local known = try('HMGET', times, unpack(members, from, to))
    local refusal = known.err and known
    if not refusal then
      local newest, chosen = {}, {}
      for row = from, to do
        local member = members[row]
        local before = newest[member] or known[row - from + 1]
        limit = limits[row]
        if not is_old(before, key, member) then
          newest[member], chosen[member] = stamps[row], row
        end
      end
      local set, set_times = {}, {}
      for member, row in pairs(chosen) do
        for value = values[row], values[row] + width - 1 do
          set[#set + 1] = list[value]
        end
        set[#set + 1] = member
        set_times[#set_times + 1] = member
        set_times[#set_times + 1] = stamps[row]
      end
      if #set > 0 then
        local reply = try(what == 'Z' and 'ZADD' or 'GEOADD', key, unpack(set))
        refusal = type(reply) == 'table' and reply
        if not refusal then
          call('HSET', times, unpack(set_times))
          life = longest
          live(key)
          live(times)
        end
      end
    end
    if refusal and from < to then
      for row = from, to do
        put(row, row)
      end
    elseif refusal then
      is_bad(refusal)
    end
  end

  put(1, count)
  operation = first + count
end

local function write_value()
  local key = list[at]
  at = at + 1
  read_times()
  if not is_old(try('GET', key .. '~time'), key, '') then
    if life == 0 then
      call('MSET', key, list[at], key .. '~time', time)
    else
      call('SET', key, list[at], 'PX', life)
      call('SET', key .. '~time', time, 'PX', life)
    end
  end
  at = at + 1
end

local function remove_fields(names)
  local key = list[at]
  at = at + 1
  read_times()
  if not is_old(try('HGET', key, '~' .. names[1]), key, names[1]) then
    call('HDEL', key, '~' .. names[1], OWNER_FIELD .. names[1], unpack(names))
    bury(key, names[1])
  end
end

local function remove_member(key)
  local member = list[at]
  at = at + 1
  read_times()
  if not is_old(try('HGET', key .. '~times', member), key, member) then
    if not is_bad(try('ZREM', key, member)) then
      call('HDEL', key .. '~times', member, OWNER_FIELD .. member)
      bury(key, member)
    end
  end
end

-- Entries that are later stay: of a sorted set each by itself, of a hash all, since its fields belong together.
local function remove_key()
  local key = list[at]
  at = at + 1
  read_times()
  if is_gone(key, '') then
    return
  end
  local kind = call('TYPE', key).ok
  if kind == 'hash' then
    local fields, is_later = call('HGETALL', key), false
    for field = 1, #fields, 2 do
      local is_time = string.sub(fields[field], 1, 1) == '~' and not is_owner_field(fields[field])
      is_later = is_later or is_time and outlasts(fields[field + 1])
    end
    if not is_later then
      call('DEL', key)
    end
  elseif kind == 'zset' then
    local known = try('HGETALL', key .. '~times')
    if is_bad(known) then
      return
    end
    for member = 1, #known, 2 do
      if not is_owner_field(known[member]) and not outlasts(known[member + 1]) then
        call('ZREM', key, known[member])
        call('HDEL', key .. '~times', known[member], OWNER_FIELD .. known[member])
      end
    end
  elseif not is_old(try('GET', key .. '~time'), key, '') then
    call('DEL', key, key .. '~time')
  end
  bury(key, '')
end

-- Sets the fields that have a value, and removes the others. Returns whether Redis has taken them.
local function put_fields(key, names)
  local set, gone = {}, {}
  for _, name in ipairs(names) do
    if list[at] then
      set[#set + 1] = name
      set[#set + 1] = list[at]
    else
      gone[#gone + 1] = name
    end
    at = at + 1
  end
  if #set > 0 and is_bad(try('HSET', key, unpack(set))) then
    return false
  end
  return #gone == 0 or not is_bad(try('HDEL', key, unpack(gone)))
end

-- A run of a sink that orders by arrival. Its times are read, and neither compared nor kept.
local function run_by_arrival(count)
  local names, set
  if what == 'F' or what == 'H' or what == 'h' then
    names = {unpack(list, at + 1, at + list[at])}
    at = at + #names + 1
  elseif what == 'Z' or what == 'G' or what == 'z' then
    set = list[at]
    at = at + 1
  end
  for _ = 1, count do
    operation = operation + 1
    local entry, is_written = list[at], false
    at = at + 1
    read_times()
    if what == 's' then
      call('DEL', entry)
    elseif what == 'h' then
      is_bad(try('HDEL', entry, unpack(names)))
    elseif what == 'z' then
      is_bad(try('ZREM', set, entry))
    elseif what == 'S' then
      call('SET', entry, list[at])
      is_written, at = true, at + 1
    elseif what == 'Z' then
      is_written = not is_bad(try('ZADD', set, list[at], entry))
      at = at + 1
    elseif what == 'G' then
      is_written = not is_bad(try('GEOADD', set, list[at], list[at + 1], entry))
      at = at + 2
    else
      is_written = put_fields(entry, names)
    end
    if is_written then
      live(set or entry)
    end
  end
end

local run

-- Carries an operation out, unless what it is about belongs to other values.
local function run_for_owner()
  local split, guarded, key, entry, is_field, removes = unpack(list, at, at + 5)
  at = at + 6
  local owner_key = key .. (entry and '~owner:' .. entry or '~owner')
  local times = is_field and key or key .. '~times'
  local function exists()
    if entry then
      return type(try('HGET', times, is_field and '~' .. entry or entry)) == 'string'
    end
    return call('EXISTS', key) == 1
  end

  local owner = try('GET', owner_key)
  if is_bad(owner) then
    return
  end
  local existed, answers = exists(), #answer
  if entry and existed then
    owner = call('HGET', times, OWNER_FIELD .. entry)
  end
  local is_taken = owner and owner ~= split
  if not (is_taken and (existed or removes)) then
    local outer_list, outer_at, gone_ms = list, at, ttl
    list, at, operation = cmsgpack.unpack(guarded), 1, operation - 1
    run()
    list, at, what, ttl = outer_list, outer_at, 'O', gone_ms
    if #answer > answers then
      return
    end
    local left = exists() and call('PTTL', key)
    if left and entry then
      call('HSET', times, OWNER_FIELD .. entry, split)
      call('DEL', owner_key)
      -- The key is composite too, and other entries of it rely on its owner.
      if left > 0 and string.sub(split, 1, 1) ~= ' ' then
        call('PEXPIRE', key .. '~owner', left)
      end
    elseif left == -1 then
      call('SET', owner_key, split)
    elseif left or gone_ms > 0 then
      call('SET', owner_key, split, 'PX', math.max(left or gone_ms, 1))
    elseif removes and existed then
      call('DEL', owner_key)
    end
    -- A row that is older than the removal of the last owner was not written.
    is_taken = is_taken and not left
  end
  if is_taken and not removes then
    answer[#answer + 1] = operation
    answer[#answer + 1] = 'taken'
  end
end

function run()
  while list[at] do
    local count
    count, what, ttl, replaces, is_again = unpack(list, at, at + 4)
    at = at + 5
    if ARGV[7] == '1' and what ~= 'P' then
      run_by_arrival(count)
    elseif what == 'F' then
      write_plain_hashes(count)
    elseif what == 'H' then
      write_hashes(count)
    elseif what == 'Z' or what == 'G' then
      write_members(count)
    else
      local shared
      if what == 'h' then
        shared = {unpack(list, at + 1, at + list[at])}
        at = at + list[at] + 1
      elseif what == 'z' then
        shared = list[at]
        at = at + 1
      end
      for _ = 1, count do
        operation = operation + 1
        if what == 'S' then
          write_value()
        elseif what == 'O' then
          run_for_owner()
        elseif what == 'h' then
          remove_fields(shared)
        elseif what == 'z' then
          remove_member(shared)
        elseif what == 's' then
          remove_key()
        else
          local channel = list[at]
          at = at + 1
          read_times()
          call('PUBLISH', channel, list[at])
          at = at + 1
        end
      end
    end
  end
end

run()
call('HSET', home, own, number)
-- A replay must not lower the count: a job that starts from a savepoint would take that for a loss.
if tonumber(call('HGET', KEYS[2], own) or -1) < tonumber(ARGV[6]) then
  call('HSET', KEYS[2], own, ARGV[6])
end
return answer
