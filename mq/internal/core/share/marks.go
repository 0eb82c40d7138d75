package share

import (
	"bytes"
	"strconv"
)

// A sender's duplicate window and order by key travel on each of its records, as a "mark": the value of HeaderAsks.
// So they end with the last program that asks for them. A mark has three fields, as in "3600000,fo,mail":
//
//  1. the duplicate window in milliseconds, or 0;
//  2. the letter f with every window (see Guarantees.FixedWindow), and the letter o for order by key;
//  3. the only group that heeds the mark.

const (
	markFixed   = 'f'
	markOrdered = 'o'
)

// Mark returns the value of HeaderAsks that asks a group for the window and the order of g.
func (g Guarantees) Mark(group string) []byte {
	mark := strconv.AppendInt(nil, g.DuplicateWindow, 10)
	mark = append(mark, ',')
	if g.DuplicateWindow > 0 {
		mark = append(mark, markFixed)
	}
	if g.Ordered {
		mark = append(mark, markOrdered)
	}
	mark = append(mark, ',')
	return append(mark, group...)
}

// ParseMark returns what a mark asks of a group. A malformed mark asks for nothing.
func ParseMark(mark []byte, group string) Guarantees {
	number, rest, _ := bytes.Cut(mark, []byte(","))
	flags, addressee, _ := bytes.Cut(rest, []byte(","))
	window, err := strconv.ParseInt(string(number), 10, 64)
	if err != nil || window < 0 || string(addressee) != group {
		return Guarantees{}
	}
	return Guarantees{
		DuplicateWindow: min(window, WaitMax),
		Ordered:         bytes.IndexByte(flags, markOrdered) >= 0,
	}
}
