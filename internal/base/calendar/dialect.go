package calendar

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Cron dialects disagree about the order of the fields and the numbers of the weekdays. An expression copied from
// Quartz or AWS can therefore parse here and fire at the wrong times. The checks in this file detect such expressions.

// The fields of a cron expression that has seconds.
const (
	fieldSecond = iota
	fieldMinute
	fieldHour
	fieldDayOfMonth
	fieldMonth
	fieldDayOfWeek
	fieldCount
)

// cronFields has each field's name, its number of values, and those values in words.
var cronFields = [fieldCount]struct {
	name   string
	values int
	want   string
}{
	{"second", 60, "0 to 59"},
	{"minute", 60, "0 to 59"},
	{"hour", 24, "0 to 23"},
	{"day of the month", 31, "1 to 31, L or 15W"},
	{"month", 12, "1 to 12 or JAN to DEC"},
	{"day of the week", 7, "0 to 7, SUN to SAT, FRI#3 or FRI#L"},
}

// nameWrongField replaces the parser's error with one that names the first item which the parser refuses on its own.
func nameWrongField(text string, parseErr error) error {
	fields := strings.Fields(text)
	first := fieldCount - len(fields) // the seconds are optional
	if (first != fieldSecond && first != fieldMinute) || strings.HasPrefix(text, "@") {
		return parseErr
	}

	for i, items := range fields {
		for item := range strings.SplitSeq(items, ",") {
			alone := slices.Repeat([]string{"*"}, fieldCount)
			alone[first+i] = cmp.Or(item, "*")
			if _, err := parser.Parse(strings.Join(alone, " ")); err != nil {
				field := cronFields[first+i]
				return fmt.Errorf("the %s is %.40q, want %s, or a list, range or step such as 1,3 or 1-5 or */2", field.name, item, field.want)
			}
		}
	}
	return parseErr
}

// checkDialect returns an error for an expression that the parser would interpret differently from what its author
// means.
func checkDialect(text string) error {
	fields := strings.Fields(text)
	switch len(fields) {
	case fieldCount - 1:
		fields = append([]string{"0"}, fields...)
	case fieldCount:
		// AWS requires a ? in one of its day fields, which stand where the hour and the month stand here.
		if fields[fieldHour] == "?" || fields[fieldMonth] == "?" {
			return errors.New("this is AWS's form, which ends with the year, but six fields begin with the second here; " +
				"leave out the year, and write days of the week as names")
		}
	case fieldCount + 1:
		return errors.New("a seventh field, for the year, is not supported; leave it out, and write days of the week as names")
	default:
		return nil // a descriptor, or the parser reports the number of fields
	}

	for i, field := range cronFields {
		for item := range strings.SplitSeq(fields[i], ",") {
			if strings.HasPrefix(item, "*-") || strings.HasPrefix(item, "?-") {
				return fmt.Errorf("the range %q has no first %s", item, field.name)
			}
			_, stepText, _ := strings.Cut(item, "/")
			if step, err := strconv.Atoi(stepText); err == nil && step > field.values {
				return fmt.Errorf("the step of %q exceeds the %d values of the %s, and cron does not count on into the next field; "+
					"such an interval belongs in Config.Every, or in Schedule.Every", item, field.values, field.name)
			}
		}
	}
	return nil
}

// checkWeekdays returns an error if an expression numbers the days of the week, and has the ? that Quartz and AWS
// require. Those two count from 1 for Sunday. Spring has the same form, and counts from 0 as a crontab does.
func checkWeekdays(text string) error {
	fields := strings.Fields(text)
	n := len(fields)
	// The seconds are optional, so the fields are counted from the end.
	if n < fieldCount-1 || fields[n-fieldCount+fieldDayOfMonth] != "?" {
		return nil
	}
	for item := range strings.SplitSeq(fields[n-1], ",") {
		// A number after / or # is a step or an ordinal, and no day.
		days, _, _ := strings.Cut(strings.ReplaceAll(item, "#", "/"), "/")
		if i := strings.IndexAny(days, "1234567"); i >= 0 {
			day := int(days[i] - '0')
			return fmt.Errorf("the day of the week %d is %s in Quartz and AWS, but %s in Spring and a crontab; write days by name",
				day, weekdayName(day-1), weekdayName(day))
		}
	}
	return nil
}

func weekdayName(day int) string { return strings.ToUpper(time.Weekday(day % 7).String()[:3]) }
