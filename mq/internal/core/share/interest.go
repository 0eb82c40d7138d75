package share

import (
	"slices"
	"strings"
)

// Many groups with filters may wait at the end of one log. The broker then reads each new record once, and wakes only
// the groups whose Interest includes it. SkipUnwanted later moves a group past the other records.

// Interest says which records a group may want, so that one reader of a log can stand in for many groups that wait.
type Interest struct {
	// Subjects select all records with one of these subjects. Filters holds the filters that need more than a lookup by
	// subject.
	Subjects []string
	Filters  []*Filter
	// KeyPattern replaces both, unless it is empty.
	KeyPattern KeyPattern
}

// Interest returns the interest of a group. member is the filter of the fetching member, or nil. It returns false if
// the group may want any record.
func (s *Settings) Interest(member *Filter) (in Interest, selective bool) {
	if s.KeyPattern != "" {
		return Interest{KeyPattern: s.KeyPattern}, true
	}

	filters := []*Filter{&s.Filter}
	if s.receiverConfigs != nil {
		filters = nil
		for i := range s.receiverConfigs {
			filters = append(filters, &s.receiverConfigs[i].Filter)
		}
	}
	if member == nil {
		member = &s.Filter
	}

	if !slices.ContainsFunc(filters, member.equal) {
		return in, false
	}
	for _, f := range filters {
		switch {
		case len(f.Subjects)+len(f.Headers) == 0:
			return in, false
		case len(f.Subjects) == 0 || slices.ContainsFunc(f.Subjects, func(pattern string) bool { return strings.ContainsAny(pattern, "*>") }):
			in.Filters = append(in.Filters, f)
		default:
			in.Subjects = append(in.Subjects, f.Subjects...)
		}
	}
	return in, true
}

// Address returns the subject of a record of the topic, and the only group that it is for, or nil. That group takes it
// whatever its filter.
func Address(r *Record, topic string) (subject, group []byte) {
	headers := queueHeadersOf(r, topic)
	return headers.subject, headers.onlyForGroup
}

// SkipUnwanted moves the group from one offset to another, between which no record is in its Interest.
func (p *Partition) SkipUnwanted(from, to int64) {
	if p.idsReadTo == p.firstUnread && from <= p.firstUnread && p.firstUnread < to {
		p.firstUnread = to
		p.idsReadTo = to
		p.needsSave = true
	}
}
