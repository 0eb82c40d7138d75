package transfer

import (
	"fmt"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq"
)

// A stored schedule is not handed over. Both clusters would send its ticks without end, and a copy could not tell the
// target's ticks from records that it has yet to write.

const (
	// headerTicked marks a schedule's tick on its way to its topic. It has the Ref of that schedule.
	headerTicked = delayPrefix + "ticked"
	// namedSchedulesMax bounds the IDs in the report for one topic.
	namedSchedulesMax = 20
)

// leaveSchedules reports the schedules among the source's waiting messages as left behind, and returns the others. A
// tick is due, so a later run copies it as a record.
func (c *copier) leaveSchedules(all []mq.DelayedMessage) (others []mq.DelayedMessage) {
	ids := map[string][]string{} // by topic
	others = slices.DeleteFunc(all, func(m mq.DelayedMessage) bool {
		switch {
		case m.Repeat != nil:
			id, _ := m.Header(headerID)
			ids[m.Topic] = append(ids[m.Topic], fmt.Sprintf("%.100q", id))
		case hasHeader(&m.Record, headerTicked):
			c.reportDelayedLeft(&m, whyAboutToBeDue)
		default:
			return false
		}
		return true
	})

	for topic, list := range ids {
		slices.Sort(list)
		names := strings.Join(list[:min(len(list), namedSchedulesMax)], ", ")
		if len(list) > namedSchedulesMax {
			names += " and others"
		}
		c.leftBehind.add(Delayed, int64(len(list)), "schedules for topic "+topic+" ("+names+")",
			"they are not copied; send them to the target after the move")
	}
	return others
}
