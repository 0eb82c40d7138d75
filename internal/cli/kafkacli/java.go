package kafkacli

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/mq"
)

// This file formats errors and numbers, and parses and formats times, as Java programs do.

// unsupportedJavaClass is the error text for a plug-in class.
const unsupportedJavaClass = "is a Java class that this program does not have"

// className returns the name of one of Kafka's classes without its package, which releases have changed. Other names
// stay whole.
func className(class string) string {
	if !strings.HasPrefix(class, "kafka.") && !strings.HasPrefix(class, "org.apache.kafka.") {
		return class
	}
	return class[strings.LastIndexAny(class, ".$")+1:]
}

// scriptError is an error with the exact text of Kafka's script.
type scriptError string

func (s scriptError) Error() string { return string(s) }

func scriptErrorf(format string, args ...any) error { return scriptError(fmt.Sprintf(format, args...)) }

// exceptions are the classes and messages that scripts print for error codes.
var exceptions = map[mq.Error]struct{ class, message string }{
	mq.ErrOffsetOutOfRange:           {"OffsetOutOfRange", "The requested offset is not within the range of offsets maintained by the server."},
	mq.ErrUnknownTopicOrPartition:    {"UnknownTopicOrPartition", "This server does not host this topic-partition."},
	mq.ErrPolicyViolation:            {"PolicyViolation", "Request parameters do not satisfy the configured policy."},
	mq.ErrNonEmptyGroup:              {"GroupNotEmpty", "The group is not empty."},
	mq.ErrGroupIDNotFound:            {"GroupIdNotFound", "The group id does not exist."},
	mq.ErrGroupSubscribedToTopic:     {"GroupSubscribedToTopic", "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed to it."},
	mq.ErrTopicAuthorizationFailed:   {"TopicAuthorization", "Topic authorization failed."},
	mq.ErrGroupAuthorizationFailed:   {"GroupAuthorization", "Group authorization failed."},
	mq.ErrClusterAuthorizationFailed: {"ClusterAuthorization", "Cluster authorization failed."},
	mq.ErrSecurityDisabled:           {"SecurityDisabled", "Security features are disabled."},
}

// errorMessage returns the broker's message for err, or else the Java client's, or else ours.
func errorMessage(err error) string {
	if op, ok := errors.AsType[*mq.OpError](err); ok && op.Detail != "" {
		return op.Detail
	}
	code, _ := errors.AsType[mq.Error](err)
	return cmp.Or(exceptions[code].message, err.Error())
}

// javaExceptionText returns errorMessage(err), after the name of the Java exception if there is one.
func javaExceptionText(err error) string {
	if code, _ := errors.AsType[mq.Error](err); exceptions[code].class != "" {
		return "org.apache.kafka.common.errors." + exceptions[code].class + "Exception: " + errorMessage(err)
	}
	return err.Error()
}

// javaFloat writes a number of 32 or 64 bits as 1.0, 0.25 or 1.048576E7.
func javaFloat(f float64, bits int) string {
	format := byte('E')
	switch size := math.Abs(f); {
	case math.IsNaN(f):
		return "NaN"
	case math.IsInf(f, 1):
		return "Infinity"
	case math.IsInf(f, -1):
		return "-Infinity"
	case size == 0 || (size >= 1e-3 && size < 1e7): // Java writes these without an exponent
		format = 'f'
	}
	digits, exponent, _ := strings.Cut(strconv.FormatFloat(f, format, -1, bits), "E")
	if !strings.Contains(digits, ".") {
		digits += ".0"
	}
	if n, err := strconv.Atoi(exponent); err == nil {
		digits += "E" + strconv.Itoa(n)
	}
	return digits
}

// parseDateTime reads a time of ISO 8601; one without a zone is in UTC.
func parseDateTime(text string) (time.Time, bool) {
	for _, zone := range []string{"", "Z07:00", "Z0700", "Z07"} {
		if t, err := time.Parse("2006-01-02T15:04:05"+zone, text); err == nil {
			return t, true
		}
	}
	return time.Time{}, false
}

// durationSyntax matches a duration such as -P1DT2H3M4.5S. Its groups are the sign, days, hours, minutes and seconds.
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
	fitsDuration := math.Abs(millis) < math.MaxInt64/float64(time.Millisecond)
	return time.Duration(math.Round(millis)) * time.Millisecond, fitsDuration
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
		// A field is a run of one character, such as yyyy.
		letter, n := pattern[0], 1
		for n < len(pattern) && pattern[n] == letter {
			n++
		}
		field := pattern[:n]
		pattern = pattern[n:]
		isLetter := ('a' <= letter && letter <= 'z') || ('A' <= letter && letter <= 'Z')
		switch number, numeric := numbers[letter]; {
		case letter == '\'': // two quotes stand for one; a single quote begins or ends literal text
			text.WriteString(field[:n/2])
			if n%2 == 1 {
				quoted = !quoted
			}
		case quoted || !isLetter:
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
