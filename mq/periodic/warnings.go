package periodic

import (
	"encoding/json"
	"fmt"
	"hash/fnv"

	"github.com/vivarium-go/vivarium/mq"
)

// warnOfConfig logs the settings that are valid, but seldom do what their author expects.
func (r *runner) warnOfConfig() {
	// The window may be a setting of any queue on the topic, also of one that does not exist yet.
	if id := r.cfg.Message.ID; id != "" {
		r.log.Warn("every tick has the same Config.Message.ID, so a queue with a DuplicateWindow skips ticks as duplicates; "+
			"leave ID empty, since each tick is sent once anyway", "id", id)
	}
	if hasQuartzWeekday(r.cfg.Cron) {
		r.log.Warn("Config.Cron counts the days of the week from 0 for Sunday, but Quartz and AWS count from 1; "+
			"write them as names, such as MON", "cron", r.cfg.Cron)
	}
}

// jobOf returns a text that tells the jobs of two schedules apart: the topic, and a hash of the message.
func jobOf(topic string, m *mq.Message) string {
	content, _ := json.Marshal([]any{m.Key, m.Value, m.Headers, m.Subject, m.Priority}) // these types cannot fail
	hash := fnv.New32a()
	_, _ = hash.Write(content)
	return fmt.Sprintf("message %08x to %s", hash.Sum32(), topic)
}

// warnOfNameConflict warns if a different schedule of the same name has sent a tick since this one started. It does not
// warn of the same schedule twice in a row.
func (r *runner) warnOfNameConflict(stored *state) {
	if stored == nil || !stored.Through.After(r.started) {
		return
	}
	sameJob := stored.Job == r.jobDescription || stored.Job == "" // earlier releases store no job
	other := stored.Schedule + ", " + stored.Job
	if (sameJob && stored.Schedule == r.schedule.text) || other == r.loggedConflict {
		return
	}
	r.loggedConflict = other
	r.log.Warn("a different schedule runs under the same Config.Name, and a tick that both have is sent for only one; "+
		"unless a deploy is changing the schedule, give each its own Name", "this", r.schedule.text+", "+r.jobDescription, "other", other)
}
