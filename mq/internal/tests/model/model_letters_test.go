//go:build integration

package model_test

import "slices"

// This file has the calls for dead letters.

const emptyLetter = "which message an empty dead letter stands for"

// checkLetters compares a list with the queue's dead letters. Those that only may exist become sure if it has them.
func (m *model) checkLetters(q *queue, listed []int) {
	if q.mayHaveEmptyLetter && slices.Contains(listed, 0) {
		m.giveUp(emptyLetter)
	}
	want := expectation[int]{}
	for _, l := range q.letters {
		want.add(l.record.number, l.exists)
	}
	want.check(m, "the list of dead letters", listed)

	for number, t := range want {
		found := len(only(listed, func(n int) bool { return n == number }))
		if found > t.least && found < t.most {
			m.giveUp("which of a message and its copies have become dead letters")
		}
		for _, l := range q.letters {
			if l.record.number == number && found == t.most && l.exists == perhaps {
				l.exists = surely
				q.progressOf(l.record).open = no
			}
		}
	}
}

// clearLetters is Redrive, RedriveLetters or DropLetters.
func (m *model) clearLetters(q *queue, c *call) {
	m.checkLetters(q, c.letters)
	chosen := only(q.letters, func(l *letter) bool {
		return l.exists == surely && (c.verb == redrive || l.record.number == c.chosen)
	})
	if c.verb != redrive && len(chosen) > 1 {
		m.giveUp("whether the dead letter of a message or that of its copy was chosen")
	}
	m.checkCount("the result of "+string(c.verb), c.count, tally{least: len(chosen), most: len(chosen)})

	sends := c.verb == redrive || (c.verb == resend && len(chosen) > 0)
	if sends && m.excepts(redriveIsASend) {
		m.setUp(c.target, asRedriver)
	}
	for _, l := range chosen {
		if c.verb != drop {
			m.writeCopy(q, l.record, c)
		}
		q.lettersCleared = m.now
	}
	q.letters = slices.DeleteFunc(q.letters, func(l *letter) bool { return slices.Contains(chosen, l) })
}

// lettersOfKey returns the dead letters that FindKey and CancelKey cover. An EventQueue covers only its topic's.
func (q *queue) lettersOfKey(caller target, key string) []*letter {
	return only(q.letters, func(l *letter) bool {
		return l.record.key == key && (caller.kind == jobQueue || l.record.topic == caller.topic)
	})
}

// dropLettersOfKey is the last step of CancelKey. It adds the letters to the count.
func (m *model) dropLettersOfKey(q *queue, c *call, ended *tally) {
	dropped := q.lettersOfKey(c.target, c.key)
	for _, l := range dropped {
		ended.add(l.exists)
		if l.exists != surely { // a record that the filters leave out may still become a dead letter
			q.progressOf(l.record).letter = nil
		}
		q.lettersCleared = m.now
	}
	q.letters = slices.DeleteFunc(q.letters, func(l *letter) bool { return slices.Contains(dropped, l) })
	if len(c.left) > 0 {
		m.disagree("a message is listed after CancelKey", "%v", c.left)
	}
}

// writeCopy redrives the dead letter of a record.
func (m *model) writeCopy(q *queue, original *record, c *call) {
	r := &record{
		message: original.message, recordID: recordID{number: original.number, redrivenIn: m.step}, topic: original.topic,
		exists: surely, sent: c.began, sentIn: m.step, arrives: c.began, onlyFor: q.name,
	}
	by := c.target
	lacksTopic := r.topic != by.topic || (r.level > 0 && !by.levels)
	if m.topics[r.topic] == nil || (by.kind == jobQueue && lacksTopic && m.excepts(jobRedrivesToOwnTopic)) {
		r.topic = by.topic
		r.level = 0
	}

	by.topic = r.topic
	m.ensureTopic(by).add(r)
}
