-- Effects on the record table. The fingerprints of the facts already guarantee that a record has its old value.

function effects.add_record()
  local key, value = take(), take()
  redis.call('ZADD', TABLE, 0, key .. '\0' .. value)
end

function effects.drop_records()
  local first, last = take(), take()
  redis.call('ZREMRANGEBYLEX', TABLE, '[' .. first, '(' .. last)
end

local position

-- Append a change to the feed, after its newest record; see callfs/metadata/feed.py.
function effects.append()
  if not position then
    local newest = redis.call('ZREVRANGEBYLEX', TABLE, '(change0', '[change/', 'LIMIT', 0, 1)[1]
    position = newest and tonumber(string.sub(newest, 8, 23)) or 0
  end
  position = position + 1
  redis.call('ZADD', TABLE, 0, string.format('change/%016.0f', position) .. '\0' .. take())
end
