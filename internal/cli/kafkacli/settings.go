package kafkacli

import (
	"fmt"
	"maps"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/base/properties"
)

// fileBytesMax bounds a file that a command reads whole.
const fileBytesMax = 256 << 20

// readFlagFile reads the file that a flag names, whatever its byte-order mark and line ends are.
func (f *flags) readFlagFile(name string) (string, error) {
	file, err := os.Open(f.flagText(name))
	if err != nil {
		return "", usagef("%s: %v", f.flagAsTyped(name), err)
	}
	defer file.Close()
	text, err := properties.ReadText(file, fileBytesMax)
	if err != nil {
		return "", usagef("%s %s: %v", f.flagAsTyped(name), f.flagText(name), err)
	}
	return text, nil
}

// settings are properties from a file and from flags. The accessors return a default for a bad value, and keep the
// first error in err.
type settings struct {
	values  map[string]string
	givenAt map[string]string // where each was given: file and line, or flag
	err     error
	// secretFile has the secret of the cluster that a client with these properties connects to, or is empty.
	secretFile string
}

// readSettings reads the file that fileFlag names, and overrides it with the KEY=VALUE pairs of pairFlag.
func (f *flags) readSettings(fileFlag, pairFlag string) (*settings, error) {
	s := &settings{values: make(map[string]string), givenAt: make(map[string]string)}
	if f.hasFlag(fileFlag) {
		text, err := f.readFlagFile(fileFlag)
		if err != nil {
			return nil, err
		}
		all, err := properties.Parse(text)
		if err != nil {
			return nil, usagef("%s: %v", f.flagText(fileFlag), err)
		}
		for _, p := range all {
			s.set(p.Key, p.Value, fmt.Sprintf("%s:%d", f.flagText(fileFlag), p.Line))
		}
	}
	for _, pair := range f.flagValues(pairFlag) {
		key, value, _ := strings.Cut(pair, "=")
		s.set(key, value, f.flagAsTyped(pairFlag))
	}
	return s, nil
}

func (s *settings) set(key, value, place string) {
	s.values[key] = value
	s.givenAt[key] = place
}

func (s *settings) has(key string) bool { return s.givenAt[key] != "" }

// untrimmed returns a value without trimming it.
func (s *settings) untrimmed(key, otherwise string) string {
	if !s.has(key) {
		return otherwise
	}
	return s.values[key]
}

func (s *settings) text(key, otherwise string) string {
	return strings.TrimSpace(s.untrimmed(key, otherwise))
}

// refuse records an error about the value of key, unless there is an earlier one.
func (s *settings) refuse(key, why string) {
	if s.err == nil {
		s.err = usagef("%s: %s=%q %s", s.givenAt[key], key, s.values[key], why)
	}
}

// millisMax caps durations: people write the largest number for "never", which would overflow.
const millisMax = math.MaxInt32

func milliseconds(n int64) time.Duration {
	return time.Duration(max(min(n, millisMax), -1)) * time.Millisecond
}

// count reads a whole number that is not negative; 0 if it is not set.
func (s *settings) count(key string) int {
	n, err := strconv.ParseUint(s.text(key, "0"), 10, 63)
	if err != nil {
		s.refuse(key, "is not a whole number from 0 up")
		return 0
	}
	return int(min(n, math.MaxInt32))
}

func (s *settings) millis(key string) time.Duration { return milliseconds(int64(s.count(key))) }

func (s *settings) boolean(key string, otherwise bool) bool {
	return enumSetting(s, key, strconv.FormatBool(otherwise), map[string]bool{"true": true, "false": false})
}

// enumSetting reads one of several words, in any case.
func enumSetting[T any](s *settings, key, otherwise string, words map[string]T) T {
	v, known := words[strings.ToLower(s.text(key, otherwise))]
	if !known {
		s.refuse(key, "is none of "+strings.Join(slices.Sorted(maps.Keys(words)), ", "))
	}
	return v
}
