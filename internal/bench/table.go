package bench

import (
	"errors"
	"fmt"
	"strings"
)

// Head is the table's head.
const Head = "| row | ours | | peers (ours to theirs) | ceiling (ours to it) | unit |\n" +
	"|---|---|---|---|---|---|\n"

// Lines renders a row's results: a line for each of ours.
func Lines(row Row, results []Result) string {
	var b strings.Builder
	for i, s := range row.Subjects {
		if s.Role != Ours {
			continue
		}
		r := results[i]
		value := "failed"
		if r.Err == nil {
			value = figure(r.Median())
		}
		fmt.Fprintf(&b, "| %s | %s | %s | %s | %s | %s |\n",
			row.Title, s.Name, value, others(row, results, i, Peer), others(row, results, i, Ceiling), row.Unit)
	}
	return b.String()
}

// others renders the subjects of a role, each with what subject i is to it.
func others(row Row, results []Result, i int, role Role) string {
	var cells []string
	own := results[i].Median()
	for k, s := range row.Subjects {
		if s.Role != role {
			continue
		}
		r := results[k]
		cell := s.Name
		switch {
		case errors.Is(r.Err, ErrMissing):
			cell += " not installed"
		case r.Err != nil:
			cell += " failed"
		default:
			cell += " " + figure(r.Median())
			if q := better(row, own, r.Median()); q > 0 {
				cell += " (" + times(q) + ")"
				if role == Ceiling {
					cell = s.Name + " " + figure(r.Median()) + " (" + share(row, q) + ")"
				}
			}
		}
		cells = append(cells, cell)
	}
	return strings.Join(cells, " · ")
}

// share says how near to a ceiling a ratio is: for rates the part of it that was
// reached, for times how much longer it took.
func share(row Row, q float64) string {
	if row.Lower {
		return fmt.Sprintf("%+.0f %%", 100/q-100)
	}
	return fmt.Sprintf("%.0f %%", 100*q)
}

// better says how many times better one figure of a row is than another; 0:
// there is nothing to compare.
func better(row Row, own, other float64) float64 {
	switch {
	case own == 0 || other == 0:
		return 0
	case row.Lower:
		return other / own
	}
	return own / other
}

func times(q float64) string {
	if q >= 9.95 {
		return fmt.Sprintf("%.0f×", q)
	}
	return fmt.Sprintf("%.2g×", q)
}

// figure renders a value in three digits.
func figure(v float64) string {
	switch {
	case v >= 9.995e8:
		return fmt.Sprintf("%.3gG", v/1e9)
	case v >= 9.995e5:
		return fmt.Sprintf("%.3gM", v/1e6)
	case v >= 9.995e3:
		return fmt.Sprintf("%.3gk", v/1e3)
	case v >= 100:
		return fmt.Sprintf("%.0f", v)
	}
	return fmt.Sprintf("%.3g", v)
}
