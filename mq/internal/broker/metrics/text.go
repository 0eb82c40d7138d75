package metrics

import (
	"bufio"
	"strconv"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/promtext"
)

// page streams series, so that a scrape needs no more memory than one buffer. The series of a family must be written
// together.
type page struct {
	w    *bufio.Writer
	name string
}

// beginFamily starts a metric family. A name that ends in _total is a counter.
func (p *page) beginFamily(name, help string) {
	kind := "gauge"
	p.name = name
	if strings.HasSuffix(name, "_total") {
		kind = "counter"
	}
	_, _ = p.w.Write(promtext.AppendFamily(p.w.AvailableBuffer(), name, kind, help)) // fails if the scraper has gone
}

func (p *page) sample(l promtext.Labels, value string) {
	_, _ = p.w.Write(promtext.AppendSample(p.w.AvailableBuffer(), p.name, l, value))
}

func (p *page) writeInt(l promtext.Labels, v int64) { p.sample(l, strconv.FormatInt(v, 10)) }
func (p *page) writeFloat(l promtext.Labels, v float64) {
	p.sample(l, strconv.FormatFloat(v, 'f', -1, 64))
}

// noLabels is the empty set of labels.
const noLabels = promtext.NoLabels

func withPartition(l promtext.Labels, topic string, index int32) promtext.Labels {
	return l.With("topic", topic).With("partition", strconv.Itoa(int(index)))
}

func oneIf(ok bool) int64 {
	if ok {
		return 1
	}
	return 0
}

// row is an object that has series, with the labels of those series.
type row[T any] struct {
	labels promtext.Labels
	data   T
}

// column is a metric family with one series for each row.
type column[T any] struct {
	name, help string
	value      func(T) int64
}

// unknown is the value with which a column omits the series of a row.
const unknown = -1 << 63

func writeTable[T any](p *page, rows []row[T], columns []column[T]) {
	for _, c := range columns {
		p.beginFamily(c.name, c.help)
		for _, r := range rows {
			if v := c.value(r.data); v != unknown {
				p.writeInt(r.labels, v)
			}
		}
	}
}
