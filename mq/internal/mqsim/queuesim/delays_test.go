package queuesim

import (
	"fmt"
	"time"

	"github.com/vivarium-go/vivarium/mq/internal/delay"
	"github.com/vivarium-go/vivarium/mq/internal/share"
)

var limits = delay.Limits{Spans: 8, Slack: 50}

// delays is one partition of the topic of delayed messages.
type delays struct {
	*world
	log      topic
	s        *delay.Schedule
	inRound  bool
	skew     int64
	messages map[string]*delayed
}

type delayed struct {
	due      int64
	reached  bool // the clock has shown due, since the message was sent
	arrivals int
	excuses  int // leaders that have failed between sending it and noting that
}

func newDelays(w *world) *delays {
	d := &delays{world: w, messages: map[string]*delayed{}}
	d.load()
	w.every(20*time.Millisecond, func() {
		if w.calm {
			return
		}
		name, wait := fmt.Sprint(len(d.messages)), w.r.Int64N([]int64{1, 100, 1000, 1000, 8000}[w.r.IntN(5)])
		d.messages[name] = &delayed{due: d.clock() + wait}
		d.put([]byte(name), wait)
	})
	w.every(5*time.Millisecond, d.step)
	return d
}

func (d *delays) clock() int64 { return d.now() + d.skew }

func (d *delays) jump() {
	for _, m := range d.messages {
		m.reached = m.reached || m.due <= d.clock()
	}
	before := d.skew
	if d.skew = []int64{0, 300, 12_000}[d.r.IntN(3)]; d.skew < before {
		d.e.Mark("clock set back")
	}
}

func (d *delays) put(name []byte, wait int64) {
	d.log.add(d.clock(), name, nil, delay.HeaderTopic, "orders", delay.HeaderPartition, "0", delay.HeaderWait, fmt.Sprint(wait))
}

// load is a new leader. The log is trimmed as far as it may be.
func (d *delays) load() {
	var last delay.Progress
	for i := range d.log {
		if p, ok := delay.ProgressOf(&d.log[i].Record); ok {
			last = p
		}
	}
	if clear(d.log[:last.Floor]); last.At > 0 {
		d.e.Mark("round resumed")
	}
	d.s, d.inRound = delay.New(limits, last), false
}

// step reads one page of a round, and sends what leaves.
func (d *delays) step() {
	if !d.inRound {
		for g := d.log.page(d.r, d.s.Indexed()); g != nil; g = d.log.page(d.r, d.s.Indexed()) {
			d.s.Index(g)
		}
		d.inRound = d.s.Begin(d.clock())
		return
	}
	var out []delay.Leaving
	for n := 1 + d.r.IntN(8); n > 0 && d.inRound; n-- {
		var from int64
		if from, d.inRound = d.s.Wants(); d.inRound {
			out = d.s.Read(out, d.log.page(d.r, from))
		}
	}
	crash := d.mishap(0.01)
	for _, l := range out {
		m := d.messages[string(l.Key)]
		if crash {
			m.excuses++
		}
		if !l.Ripe || d.mishap(0.05) {
			d.put(l.Key, max(l.Due-d.clock(), 0))
			if !l.Ripe {
				d.e.Mark("moved")
			}
			continue
		}
		m.arrivals++
		d.want(m.reached || d.clock() >= m.due, "message %s arrives %d ms early", l.Key, m.due-d.clock())
		d.want(m.arrivals <= 1+m.excuses, "message %s arrives twice", l.Key)
	}
	if crash {
		d.load()
	} else {
		d.log.add(d.clock(), []byte(delay.ProgressKey), d.s.Encode())
	}
}

func (d *delays) final() {
	for i := range len(d.messages) {
		d.want(d.messages[fmt.Sprint(i)].arrivals > 0, "delayed message %d is lost", i)
	}
	d.want(d.s.WakeAt(d.clock()) == share.Never, "something still waits")
	d.e.Count("delayed", uint64(len(d.messages)))
}
