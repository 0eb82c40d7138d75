package share

import (
	"hash/fnv"
	"strconv"
)

// This file says which records of a topic are for a group, and which guarantees hold for each of them.

// KeyHash returns the hash by which the records with a key are ordered or take turns. It is never 0. Two keys with the
// same hash merely wait for each other.
func KeyHash(key []byte) uint64 {
	if key == nil {
		return Keyless
	}
	h := fnv.New64a()
	_, _ = h.Write(key)
	return max(h.Sum64(), Keyless+1)
}

// Takes reports whether a record of a topic is for the group. It makes the checks of a leader that admits the
// record (sharepartition/admission.go), except the one for duplicates.
func (s *Settings) Takes(group, topic string, r *Record) bool {
	headers := QueueHeadersOf(r, topic)
	if headers.OnlyForGroup != nil {
		return string(headers.OnlyForGroup) == group
	}
	if !s.KeyPattern.Matches(r) {
		return false
	}
	_, wanted := s.Admits(r, headers)
	return wanted && !(headers.HasSkipHeader && Skips(r, group, topic))
}

// Selection returns a key for caching the results of Takes. It differs for settings under which they may differ.
func (s *Settings) Selection() string {
	filter, _ := s.Filter.Text() // it was checked when it was parsed
	return strconv.FormatUint(s.ConfigsHash, 36) + strconv.FormatBool(s.Committed) + filter + string(s.KeyPattern)
}

// Skips reports whether a record of a topic is hidden from the group. A delayed record gets a HeaderSkip for each group
// that was purged or deleted during the delay.
//
// Records get copied with their headers, so a HeaderSkip is void if a later header shows that the record is a dead
// letter (LetterGroup), or was written for another topic.
func Skips(r *Record, group, topic string) (skips bool) {
	for k, v, rest, ok := r.Headers.Next(); ok; k, v, rest, ok = rest.Next() {
		switch key := string(k); {
		case key == HeaderSkip && string(v) == group:
			skips = true
		case key == LetterGroup, key == HeaderQueueTopic && string(v) != topic: // the record is a copy
			skips = false
		}
	}
	return skips
}

// Keyless is the key of the records without one. They take turns as one key, which has no limits.
const Keyless = 1

// AnyReceiverWants reports whether any receiver wants a record, and with which guarantees, such as order by key.
// ReceiverConfigs has the filter and guarantees of each receiver, even for a grace period after it has left. A record
// gets s.Guarantees(). If only absent receivers want it, it waits for them, and gets their guarantees as well.
func (s *Settings) AnyReceiverWants(r *Record, headers QueueHeaders) (g Guarantees, wanted bool) {
	g = s.Guarantees()
	if s.ReceiverConfigs == nil {
		return g, s.Filter.Matches(headers.Subject, r.Headers)
	}
	for i := range s.ReceiverConfigs {
		config := &s.ReceiverConfigs[i]
		if !config.Filter.Matches(headers.Subject, r.Headers) {
			continue
		}
		if config.present() {
			return s.Guarantees(), true // not g: the record waits for no absent receiver
		}
		g = g.With(config.Guarantees)
		wanted = true
	}
	return g, wanted
}

// Guarantees returns what holds for every record: the group's settings, which include what present receivers ask for.
func (s *Settings) Guarantees() Guarantees {
	return Guarantees{s.Ordered, s.DurableLocks, s.DuplicateWindow, s.FixedWindow, s.KeyTurns}
}

// LongestWindow returns the longest time for which any record's id is remembered to detect duplicates.
func (s *Settings) LongestWindow() int64 {
	window := s.DuplicateWindow
	for i := range s.ReceiverConfigs {
		window = max(window, s.ReceiverConfigs[i].DuplicateWindow)
	}
	return window
}

// Admits is AnyReceiverWants, but also admits the unwanted records of a job queue.
func (s *Settings) Admits(r *Record, headers QueueHeaders) (g Guarantees, admitted bool) {
	g, wanted := s.AnyReceiverWants(r, headers)
	return g, wanted || s.KeepsUnwanted
}

// ExpiresAt returns the last moment at which a record may be delivered, or Never if it has no time to live or the group
// does not want it. The records of a queue that has only senders expire when its first receiver comes.
func (s *Settings) ExpiresAt(group, topic string, r *Record) int64 {
	headers := QueueHeadersOf(r, topic)
	if headers.TTL <= 0 || (headers.OnlyForGroup != nil && string(headers.OnlyForGroup) != group) {
		return Never
	}
	if _, admitted := s.Admits(r, headers); !admitted || s.AwaitsLetterTopic() {
		return Never
	}
	return headers.ExpiresAt(&r.Record)
}
