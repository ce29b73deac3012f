-- Takes a server over for one subtask of a sink, and finds out whether it still has what was written.
--
-- KEYS[1]  what the sink keeps about itself: a hash
--   token   the newest attempt of the job; older ones are refused
--   life    '<number> <token>': another one begins whenever writes may be lost
--   n<i>    the number of the last call of subtask i
-- KEYS[2]  a hash that outlasts lives: by n<i>, how many removals of that subtask are done (removals.rs)
-- ARGV     token, life as it was last known (or empty), the field of the subtask, the greatest number that it
--          has sent, whether this attempt was here before, then fields and numbers that must not have gone back
-- Returns  'fenced' with the newest token;
--          or whether rows are lost, the life, the number of the subtask, what the server is, and
--          the count of removals (or empty)
local home = KEYS[1]
local token, known, own = ARGV[1], ARGV[2], ARGV[3]
local was = redis.call('HMGET', home, 'token', 'life')
if was[1] and was[1] > token then
  return {'fenced', was[1]}
end

local function number_of(life)
  return tonumber(string.match(life or '', '^%d+') or 0)
end

local life, is_lost = was[2], was[2] ~= known
if not is_lost then
  -- The data is older than this attempt: rows of any subtask may be missing, also of those that are no more.
  if ARGV[5] == '1' and (was[1] or '') < token then
    is_lost, life = true, false
  end
  for at = 6, #ARGV, 2 do
    if tonumber(redis.call('HGET', home, ARGV[at]) or 0) < tonumber(ARGV[at + 1]) then
      is_lost, life = true, false
    end
  end
elseif life and known ~= '' then
  -- Another subtask has begun a later life. An earlier one is old data that has come back.
  life = number_of(life) > number_of(known) and life
elseif life then
  life = string.match(life, ' (.*)$') == token and life
end
if not life then
  -- Other subtasks see the new life with their next call, and lose their rows too.
  redis.call('DEL', home)
  life = math.max(number_of(was[2]), number_of(known)) + 1 .. ' ' .. token
end
-- Calls whose answers were lost may still be on their way. From here on their numbers are too low.
local number = math.max(tonumber(redis.call('HGET', home, own) or 0), tonumber(ARGV[4]))
redis.call('HSET', home, 'token', token, 'life', life, own, number)
local server = redis.pcall('INFO', 'server')
-- Valkey calls it server_mode.
local mode = type(server) == 'string' and string.match(server, '_mode:(%w+)') or ''
return {is_lost and 'lost' or 'kept', life, number, mode, redis.call('HGET', KEYS[2], own) or ''}
