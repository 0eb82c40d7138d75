package calendar

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCrontabStepsAsLongAsTheirField(t *testing.T) {
	for text, want := range map[string]string{
		"0 */24 * * *":    "2027-01-02T00:00 2027-01-03T00:00",
		"0 0-23/24 * * *": "2027-01-02T00:00 2027-01-03T00:00",
		"*/60 * * * *":    "2027-01-01T01:00 2027-01-01T02:00",
		"*/60 * * * * *":  "2027-01-01T00:01 2027-01-01T00:02",
		"0 0 */31 * *":    "2027-02-01T00:00 2027-03-01T00:00",
		"0 0 1 */12 *":    "2028-01-01T00:00 2029-01-01T00:00",
		"0 0 * * */7":     "2027-01-03T00:00 2027-01-10T00:00",
		"0/15 * * * ?":    "2027-01-01T00:15 2027-01-01T00:30",
		"0 0 9 ? * MON":   "2027-01-04T09:00 2027-01-11T09:00",
	} {
		s, err := Cron(text, time.UTC)
		require.NoError(t, err, text)
		tick := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
		for want := range strings.FieldsSeq(want) {
			tick = s.Next(tick)
			require.Equal(t, want, tick.UTC().Format("2006-01-02T15:04"), text)
		}
	}
}

func TestOtherDialectsAreRefusedInWords(t *testing.T) {
	for text, want := range map[string]string{
		"0/15 * * * ? *":     "AWS",
		"0 10 1 * ? *":       "AWS",
		"0 10 ? * 2 *":       "AWS",
		"0 18 ? * MON-FRI *": "AWS",
		"0 0 12 * * ? 2027":  "the year",
		"*/90 * * * *":       "60 values of the minute",
		"0 0 */36 * * *":     "24 values of the hour",
		"*-5 * * * *":        "no first minute",
	} {
		_, err := Cron(text, time.UTC)
		require.ErrorContains(t, err, want, text)
	}
}

func TestAmbiguousWeekdaysAreRefused(t *testing.T) {
	for text, want := range map[string]bool{
		"0 0 9 ? * 2": true, "0 9 ? * 2-6": true, "0 0 9 ? * 6#3": true,
		"0 0 9 ? * FRI#3": false, "0 0 9 ? * */2": false, "0 9 * * 1": false, "0 0 9 1 * ?": false, "@daily": false, "": false,
	} {
		require.Equal(t, want, checkWeekdays(text) != nil, text)
	}
	_, err := Cron("0 0 9 ? * 7", time.UTC)
	require.ErrorContains(t, err, "7 is SAT in Quartz and AWS, but SUN in Spring")
}

func TestErrorsNameTheFieldAndItsText(t *testing.T) {
	for text, want := range map[string]string{
		"H * * * *":           `the minute is "H", want 0 to 59`,
		"H/15 * * * *":        `the minute is "H/15"`,
		"0~30 * * * *":        `the minute is "0~30"`,
		"x 0 9 * * *":         `the second is "x"`,
		"0 9am * * *":         `the hour is "9am"`,
		"0 8,24 * * *":        `the hour is "24", want 0 to 23`,
		"0 9 1st * *":         `the day of the month is "1st"`,
		"0 9 1 January *":     `the month is "January"`,
		"0 9 * * MON,Tuesday": `the day of the week is "Tuesday"`,
		"0 9 * * MON#x":       `the day of the week is "MON#x"`,
		"*/ * * * *":          `the minute is "*/"`,
		"0 9 * * * root":      `the day of the week is "root"`,
	} {
		_, err := Cron(text, time.UTC)
		require.ErrorContains(t, err, want, text)
	}
	for _, text := range []string{"0 0 L * *", "0 0 15W * *", "0 0 * * 7", "0 0 * * FRI#3", "0 0 * * FRI#L"} { // as the errors say
		_, err := Cron(text, time.UTC)
		require.NoError(t, err, text)
	}
}
