package promtext

import (
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// ContentType is the media type of the format.
const ContentType = "text/plain; version=0.0.4; charset=utf-8"

// AppendFamily appends the HELP and TYPE lines of a metric. All samples of the metric must follow them directly.
func AppendFamily(b []byte, name, kind, help string) []byte {
	return fmt.Appendf(b, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
}

// AppendSample appends one sample. The caller formats the value, since Java and Go print numbers differently.
func AppendSample(b []byte, name string, l Labels, value string) []byte {
	b = append(b, name...)
	if l != NoLabels {
		b = append(append(append(b, '{'), l...), '}')
	}
	return append(append(append(b, ' '), value...), '\n')
}

// Labels is the text between the braces of a sample.
type Labels string

// NoLabels is the empty set of labels.
const NoLabels Labels = ""

var escaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// With returns l with one more label. Prometheus rejects a whole scrape for one value that is not UTF-8, so such a
// value is written as Go quotes it.
func (l Labels) With(name, value string) Labels {
	if !utf8.ValidString(value) {
		value = strconv.Quote(value)
	}
	if l != NoLabels {
		name = "," + name
	}
	return l + Labels(name+`="`+escaper.Replace(value)+`"`)
}
