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
