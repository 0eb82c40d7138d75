package share

import (
	"slices"
	"strings"
)

// Say that a thousand groups wait at the end of one log, each with a filter for another subject. (A record's subject is
// a header, such as "orders.paid".) If each new record woke them all, 999 would read it in vain. So package queuehost
// reads the log once on their behalf:
//
//  1. A group whose fetch has to wait registers its Settings.Interest.
//  2. The reader finds the Address of each new record, and wakes only the groups that may want the record.
//  3. SkipUnwanted moves a group past the records for which it was not woken.
//
// An Interest may include too much, since a woken group still applies its filters. It must never include too little.

// Interest says which records a group may want, so that one reader of a log can stand in for many groups that wait.
type Interest struct {
	// The group may want a record that has one of Subjects, or matches one of Filters. Subjects are literal, so the
	// reader can look them up in a map. Filters has the filters with a wildcard (* or >), or with headers only.
	Subjects []string
	Filters  []*Filter
	// KeyPattern is an MQTT topic filter for the records' keys. If it is set, the other fields are empty.
	KeyPattern KeyPattern
}

// Interest returns the interest of a group. member is the filter of the fetching member, or nil. It returns false if
// the group may want any record.
func (s *Settings) Interest(member *Filter) (in Interest, selective bool) {
	if s.KeyPattern != "" {
		return Interest{KeyPattern: s.KeyPattern}, true
	}

	if s.KeepsUnwanted { // a job that no filter matches must be read too
		return in, false
	}

	if member == nil {
		member = &s.Filter
	}
	if len(member.Subjects)+len(member.Headers) == 0 { // the usual case, which needs no list of filters
		return in, false
	}

	// The group's receivers may each have registered a filter. If none has, the group's own filter applies.
	filters := []*Filter{&s.Filter}
	if s.ReceiverConfigs != nil {
		filters = nil
		for i := range s.ReceiverConfigs {
			filters = append(filters, &s.ReceiverConfigs[i].Filter)
		}
	}

	// The settings do not list this member's filter, so an Interest built from them could miss its records.
	if !slices.ContainsFunc(filters, member.Equal) {
		return in, false
	}
	for _, f := range filters {
		switch {
		case len(f.Subjects)+len(f.Headers) == 0: // an empty filter matches every record
			return in, false
		case len(f.Subjects) == 0 || slices.ContainsFunc(f.Subjects, func(pattern string) bool { return strings.ContainsAny(pattern, "*>") }):
			in.Filters = append(in.Filters, f)
		default:
			in.Subjects = append(in.Subjects, f.Subjects...)
		}
	}
	return in, true
}

// Address returns the subject of a record of the topic. group is nil unless the record is meant for a single group, as
// a dead letter is that was sent back to its queue. That group takes the record whatever its filter.
func Address(r *Record, topic string) (subject, group []byte) {
	headers := QueueHeadersOf(r, topic)
	return headers.Subject, headers.OnlyForGroup
}
