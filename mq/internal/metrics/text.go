package metrics

import (
	"bufio"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"
)

// page writes series as they come, so that a scrape holds no more than a buffer. The series of a family must be written together.
type page struct {
	w    *bufio.Writer
	name string
	line []byte
}

// family begins the series of a name. Those that end in _total are counters.
func (p *page) family(name, help string) {
	kind := "gauge"
	if p.name = name; strings.HasSuffix(name, "_total") {
		kind = "counter"
	}
	fmt.Fprintf(p.w, "# HELP %s %s\n# TYPE %s %s\n", name, help, name, kind)
}

// labels are escaped pairs, each with a comma before it.
type labels string

var escaper = strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`)

// with adds a label. Prometheus refuses a whole page for one value that is not UTF-8, so such a value is written as Go quotes it.
func (l labels) with(name, value string) labels {
	if !utf8.ValidString(value) {
		value = strconv.Quote(value)
	}
	return l + labels(","+name+`="`+escaper.Replace(value)+`"`)
}

func (l labels) partition(topic string, index int32) labels {
	return l.with("topic", topic).with("partition", strconv.Itoa(int(index)))
}

// none is no label.
const none labels = ""

func (p *page) begin(l labels) []byte {
	line := append(p.line[:0], p.name...)
	if l != none {
		line = append(append(append(line, '{'), l[1:]...), '}')
	}
	return append(line, ' ')
}

func (p *page) end(line []byte) {
	p.line = append(line, '\n')
	_, _ = p.w.Write(p.line) // the scraper has gone
}

func (p *page) int(l labels, v int64)     { p.end(strconv.AppendInt(p.begin(l), v, 10)) }
func (p *page) float(l labels, v float64) { p.end(strconv.AppendFloat(p.begin(l), v, 'f', -1, 64)) }

func oneIf(ok bool) int64 {
	if ok {
		return 1
	}
	return 0
}

// row is something that has series, and their labels.
type row[T any] struct {
	labels labels
	of     T
}

// column is a family with a series for each row.
type column[T any] struct {
	name, help string
	value      func(T) int64
}

// unknown as a column's value leaves the series out.
const unknown = -1 << 63

func table[T any](p *page, rows []row[T], columns []column[T]) {
	for _, c := range columns {
		p.family(c.name, c.help)
		for _, r := range rows {
			if v := c.value(r.of); v != unknown {
				p.int(r.labels, v)
			}
		}
	}
}
