package tools

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

// parseDateTime reads a time of ISO 8601; one without a zone is in UTC.
func parseDateTime(text string) (time.Time, bool) {
	for _, zone := range []string{"", "Z07:00", "Z0700", "Z07"} {
		if t, err := time.Parse("2006-01-02T15:04:05"+zone, text); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}

var durationSyntax = regexp.MustCompile(`(?i)^([-+]?)P(?:([-+]?\d+)D)?(?:T(?:([-+]?\d+)H)?(?:([-+]?\d+)M)?(?:([-+]?\d+(?:\.\d*)?)S)?)?$`)

// parseDuration reads a duration of ISO 8601 in days and less, to the millisecond.
func parseDuration(text string) (time.Duration, bool) {
	m := durationSyntax.FindStringSubmatch(text)
	if m == nil || strings.Join(m[2:], "") == "" {
		return 0, false
	}
	var millis float64
	for i, unit := range []time.Duration{24 * time.Hour, time.Hour, time.Minute, time.Second} {
		n, _ := strconv.ParseFloat(m[2+i], 64)
		millis += n * float64(unit.Milliseconds())
	}
	if m[1] == "-" {
		millis = -millis
	}
	return time.Duration(math.Round(millis)) * time.Millisecond, math.Abs(millis) < math.MaxInt64/float64(time.Millisecond)
}

// dateFields are the fields of Java's date patterns that package time has.
var dateFields = map[string]string{
	"yy": "06", "MMM": "Jan", "MMMM": "January", "E": "Mon", "EEE": "Mon", "EEEE": "Monday", "a": "PM",
	"z": "MST", "zzz": "MST", "Z": "-0700", "X": "Z07", "XX": "Z0700", "XXX": "Z07:00",
}

// formatDate writes a time by a pattern of Java's SimpleDateFormat, such as yyyy-MM-dd'T'HH:mm.
func formatDate(pattern string, t time.Time) (string, error) {
	numbers := map[byte]int{
		'y': t.Year(), 'M': int(t.Month()), 'd': t.Day(), 'D': t.YearDay(),
		'H': t.Hour(), 'h': (t.Hour()+11)%12 + 1, 'm': t.Minute(), 's': t.Second(), 'S': t.Nanosecond() / 1e6,
	}
	var text strings.Builder
	for quoted := false; pattern != ""; {
		letter, n := pattern[0], 1
		for n < len(pattern) && pattern[n] == letter {
			n++
		}
		field := pattern[:n]
		pattern = pattern[n:]
		switch number, numeric := numbers[letter]; {
		case letter == '\'':
			text.WriteString(field[:n/2])
			quoted = quoted != (n%2 == 1)
		case quoted || letter|0x20 < 'a' || letter|0x20 > 'z':
			text.WriteString(field)
		case dateFields[field] != "":
			text.WriteString(t.Format(dateFields[field]))
		case numeric:
			fmt.Fprintf(&text, "%0*d", n, number)
		default:
			return "", fmt.Errorf("the field %s is not known", field)
		}
	}
	return text.String(), nil
}
