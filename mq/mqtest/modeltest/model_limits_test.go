package modeltest_test

// This file has the rules for KeyConcurrency, which the option "limited" sets to 1.

// lacksSlot says whether a record waits because another of its key is running.
func (m *model) lacksSlot(q *queue, r *record, receiver target) (lacks certainty) {
	if !receiver.limited || r.key == "" {
		return no
	}
	for _, other := range m.topics[r.topic].records {
		if other == r || other.level != r.level || other.key != r.key || !q.progressOf(other).running {
			continue
		}
		lacks = max(lacks, other.exists, perhaps)
	}
	if m.topics[r.topic].resized {
		return atMostPerhaps(lacks)
	}
	return lacks
}

// isBehindKey is isBlocked for what a queue counts, cancels and expires. With a limit, a record may wait for its key's
// turn. The records without a key take turns as one.
func (m *model) isBehindKey(q *queue, r *record) certainty {
	return max(m.isBlocked(q, r), atMostPerhaps(certain(q.limited)))
}
