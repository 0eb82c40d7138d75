package periodic

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/fnv"
	"slices"
	"sync"

	"github.com/vivarium-go/vivarium/mq"
)

// Two different schedules with one name take ticks from each other. On one client the second is refused. On two clients
// they may be the old and the new release of a deploy, which must both run, so there the conflict is only logged.

// claim is a running schedule's use of its name.
type claim struct {
	ctx    context.Context // of Run; once it has ended, a changed schedule may start
	runner *runner
}

var claims struct {
	sync.Mutex
	all []claim
}

// claimName fails if the client runs a different schedule under the name. Otherwise the caller must call release.
func (r *runner) claimName(ctx context.Context) (release func(), _ error) {
	claims.Lock()
	defer claims.Unlock()
	for _, other := range claims.all {
		rival := other.ctx.Err() == nil && other.runner.store == r.store
		if rival && other.runner.description() != r.description() {
			return nil, fmt.Errorf("periodic: a different schedule already runs under the Config.Name %q (%s); give each its own Name",
				r.cfg.Name, other.runner.description())
		}
	}

	claims.all = append(claims.all, claim{ctx, r})
	return func() {
		claims.Lock()
		defer claims.Unlock()
		claims.all = slices.DeleteFunc(claims.all, func(c claim) bool { return c.runner == r })
	}, nil
}

func (r *runner) description() string { return r.schedule.text + ", " + r.jobDescription }

// jobOf returns a text that tells the jobs of two schedules apart: the topic, and a hash of the message.
func jobOf(topic string, m *mq.Message) string {
	fields := []any{m.Key, m.Value, m.Headers, m.Subject, m.Priority}
	if m.ID != "" || m.Delay != 0 { // the hash is stored, and stays the same for a message without these
		fields = append(fields, m.ID, m.Delay)
	}
	content, _ := json.Marshal(fields) // these types cannot fail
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
		"unless a deploy is changing the schedule, give each its own Name", "this", r.description(), "other", other)
}
