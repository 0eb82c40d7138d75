package topicplan

import (
	"flag"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
)

var full = flag.Bool("full", false, "interleave two clients from every ordinary state, and not from one in seven")

// TestEveryState walks all states that calls, cut off after any step, and operators can reach from the first states.
func TestEveryState(t *testing.T) {
	w := walk{T: t, ways: map[world]*way{}}
	for _, first := range firstStates() {
		w.reach(first, &way{what: fmt.Sprintf("%d priorities, defaults %+v, %v", first.levels, first.defaults, first)})
	}

	interleaved := map[world]bool{}
	for i := 0; i < len(w.states); i++ { // the loop appends to w.states
		state := w.states[i]
		w.operate(state)
		for _, c := range everyCall() {
			w.checkCall(state, c)
		}
		if key := state.withoutPast(); isOrdinary(state) && !interleaved[key] {
			if *full || len(interleaved)%7 == 0 {
				w.interleaveAll(state)
			}
			interleaved[key] = true
		}
	}
	t.Logf("%d states, of which %d are ordinary", len(w.states), len(interleaved))
	require.Greater(t, len(interleaved), 70)
}

// TestMutants plants faults in the table. Without the flag it only checks that they still apply.
//
//	go test ./mq/internal/client/topicplan -run TestMutants -v -mutants all
func TestMutants(t *testing.T) { sim.Mutants{Dir: ".", Tests: "TestEveryState"}.Test(t) }

var withRetention = Settings{Deletes: true, Retention: InheritedLimit}

// firstStates has no queue yet. The topic is missing, or an operator has prepared it.
func firstStates() (states []world) {
	brokersDefaults := []Settings{
		withRetention,
		{Deletes: true},
		{Deletes: true, Retention: InheritedNone, Size: InheritedLimit, Compacts: true},
		{Compacts: true},
	}
	if sim.Sampled() {
		brokersDefaults = brokersDefaults[:1]
	}
	for _, defaults := range brokersDefaults {
		for _, levels := range []int{1, 2} {
			missing := world{levels: levels, defaults: defaults}
			prepared := missing
			prepared.topics[0] = storedTopic{exists: true, settings: defaults}
			letters := prepared
			letters.topics[0].settings = defaults.with(KeepForEver())
			letters.topics[0].settings.HoldsLetters = true
			letters.topics[0].settings.Owned = On
			states = append(states, missing, prepared, letters)
		}
	}
	return states
}

// isOrdinary selects the states from which two clients are interleaved, since that takes a hundred times as long.
func isOrdinary(w world) bool {
	t := w.topics[0]
	hasOperatorsSettings := t.settings.Retention == OwnLimit || t.operatorKeeps
	if w.hasGroup || t.settings.HoldsLetters || (hasOperatorsSettings && sim.Sampled()) {
		return false
	}
	return w.levels == 1 && w.defaults == withRetention
}

// withoutPast clears what matters neither to a plan nor to findLoss.
func (w world) withoutPast() world {
	w.topics[0].forJobs = false
	w.topics[0].heldUnmarked = false
	return w
}

func everyCall() (calls []client) {
	for q := range queueCount {
		for call := range callCount {
			if q != audit || call != sendWithoutRight {
				calls = append(calls, client{queue: q, call: call})
			}
		}
	}
	return calls
}

func (c client) String() string {
	return [callCount]string{"send", "send without the right", "declare", "delete"}[c.call] + " " + queueNames[c.queue]
}

// way is how a state was first reached.
type way struct {
	from *way
	what string
}

func (w *way) String() string {
	var steps []string
	for ; w != nil; w = w.from {
		steps = append(steps, w.what)
	}
	slices.Reverse(steps)
	return strings.Join(steps, "\n")
}

type walk struct {
	*testing.T
	states []world
	ways   map[world]*way
}

func (w *walk) reach(state world, by *way) {
	if w.ways[state] == nil {
		w.ways[state] = by
		w.states = append(w.states, state)
	}
}

func (w *walk) fail(from, state world, format string, args ...any) {
	w.Fatalf("%s\n%s\nleaves %+v", w.ways[from], fmt.Sprintf(format, args...), state)
}

// operate reaches the states that others than queues make.
func (w *walk) operate(from world) {
	do := func(what string, change func(*world, *storedTopic)) {
		state := from
		change(&state, &state.topics[0])
		w.reach(state, &way{w.ways[from], what})
	}
	if !from.topics[0].exists {
		return
	}
	do("the settings are from a release without marks", func(s *world, _ *storedTopic) {
		for level := range s.topics {
			if t := &s.topics[level]; t.settings.Mark != unmarked {
				t.settings.Mark = unmarked
				t.heldUnmarked = t.settings.keepsAll()
			}
		}
	})
	do("a producer writes", func(_ *world, t *storedTopic) {
		t.hadRecords = true
		t.hasHistory = t.hasHistory || !t.forJobs
		t.hasLaterRecords = t.settings.isReleased()
	})
	if from.levels > 1 { // the rest concerns priority 0 alone
		return
	}
	do("a consumer group reads", func(s *world, _ *storedTopic) { s.hasGroup = true })
	do("an operator sets a retention", func(_ *world, t *storedTopic) {
		t.settings.Retention = OwnLimit
		t.operatorKeeps = t.settings.DeleteFinished == Off
		t.jobs = [queueCount]bool{} // that limit may take them
	})
	do("an operator turns the retention off", func(_ *world, t *storedTopic) {
		t.operatorKeeps = t.operatorKeeps || (t.settings.DeleteFinished != On && t.settings.Mark != awaitsWorker)
		t.settings.Retention = OwnNone
	})
	if from.topics[0].settings.DeleteFinished == On && from.topics[0].settings.Retention == OwnNone {
		do("an operator keeps finished jobs", func(_ *world, t *storedTopic) {
			t.settings.DeleteFinished = Off
			t.operatorKeeps = true
		})
	}
}

// stepsMax is far more than any call needs.
const stepsMax = 60

// run takes a call to its end, and returns the result and whether the call has changed a topic.
func (w *walk) run(from, state world, c client, each func(world, client, int)) (_ world, _ client, changes bool) {
	for steps := 1; !c.isOver(); steps++ {
		if steps > stepsMax {
			w.fail(from, state, "%v does not end", c)
		}
		before := state
		changes = c.step(&state) || changes
		state.forfeit(c)
		if loss := findLoss(before, state, c); loss != "" {
			w.fail(from, state, "%v, step %d: %s", c, steps, loss)
		}
		if each != nil {
			each(state, c, steps)
		}
	}
	return state, c, changes
}

// forfeit forgets the jobs of a queue that is being deleted.
func (w *world) forfeit(c client) {
	if c.call == deleteQueue {
		w.topics[0].jobs[c.queue] = false
		w.topics[1].jobs[c.queue] = false
	}
}

// findLoss is the first check: a client's step has led to no state in which the brokers delete an unfinished job, or
// another reader's history.
func findLoss(before, after world, c client) string {
	for level, t := range after.topics {
		old := before.topics[level]
		if old.exists && !t.exists {
			old.jobs[c.queue] = false
			if old.jobs != [queueCount]bool{} {
				return "a topic is deleted with another queue's jobs"
			}
			continue
		}

		s := t.settings
		beginsToDelete := s.DeleteFinished == On && old.settings.DeleteFinished != On
		isOthersRelease := old.settings.isReleased() && old.settings.Mark != releasedBy(queueNames[c.queue])
		hasLaterHistory := isOthersRelease && old.hasLaterRecords && old.settings.Owned != On
		if (t.hasHistory && s.DeleteFinished == On) || (hasLaterHistory && beginsToDelete) {
			return "a history is deleted"
		}
		if old.operatorKeeps && old.settings.Retention == OwnNone && s.Retention != OwnNone {
			return "an operator's retention.ms=-1 is removed"
		}
		for q, hasJobs := range t.jobs {
			if hasJobs && !after.holds(q, s) {
				return "the jobs of " + queueNames[q] + " are not held"
			}
		}
	}
	return ""
}

// holds reports whether a topic keeps a queue's jobs. A limit of its own is the operator's choice.
func (w *world) holds(q int, s Settings) bool {
	if !s.Deletes { // it only compacts, and no setting could help
		return true
	}
	if s.Size == InheritedLimit {
		return false
	}
	if w.listed[q] {
		return s.Retention.isOwn() || s.DeleteFinished == On || s.KeepsUnfinished
	}
	finishedByOthers := s.DeleteFinished == On && w.listsOtherThan(q)
	return s.Retention.isOwn() && !finishedByOthers
}

func (w *walk) checkCall(from world, call client) {
	planned := from // without the message of a sender, which gives an unused topic a history
	once, c, _ := w.run(from, from, call, func(state world, c client, steps int) {
		if c.stage < finished {
			planned = state
		}
		if w.ways[state] == nil {
			w.reach(state, &way{w.ways[from], fmt.Sprintf("%v, up to step %d", call, steps)})
		}
	})
	isProtected := c.reliance != OnNothing || !once.topics[0].settings.Deletes || !once.topics[once.levels-1].settings.Deletes
	if c.call == send && c.queue != audit && c.stage == finished && !isProtected {
		w.fail(from, once, "%v relies on nothing", c)
	}

	first := from.topics[0]
	wasReleased := first.exists && first.settings.isReleased() && first.settings.Mark == releasedBy(queueNames[c.queue])
	expires := once.topics[0].settings.Retention == InheritedLimit
	if c.call == sendWithoutRight && wasReleased && expires {
		w.fail(from, once, "%v leaves its jobs to the retention", c)
	}

	// The second check: a plan that is repeated changes nothing.
	if twice, _, changes := w.run(from, planned, call, nil); changes {
		w.fail(from, twice, "%v changes a topic when it is repeated", c)
	}

	if c.stage == refused || c.queue == audit {
		return
	}
	switch c.call {
	case declare:
		w.checkRedeclaration(from, once, call)
	case deleteQueue:
		w.checkRelease(from, once, call)
	}
}

// checkRedeclaration is the third check: a deletion and a declaration restore a topic that deleted finished jobs.
func (w *walk) checkRedeclaration(from, declared world, call client) {
	deleted, _, _ := w.run(from, declared, client{queue: call.queue, call: deleteQueue}, nil)
	again, _, _ := w.run(from, deleted, call, nil)
	if declared.topics[0].settings.DeleteFinished != On {
		return
	}
	for level, t := range declared.topics[:from.levels] {
		want, got := t.settings, again.topics[level].settings
		// A topic of dead letters serves a queue of another name only while an operator has it delete.
		if want.DeleteFinished != On || (want.HoldsLetters && call.queue != mail) {
			continue
		}
		if !deleted.topics[level].exists {
			want = got
			want.DeleteFinished = On
		}
		want.KeepsUnfinished = got.KeepsUnfinished // it has no effect on a topic that deletes
		want.Mark = got.Mark
		if want.Retention == OwnNone && got.Retention == InheritedNone {
			want.Retention = InheritedNone
		}
		if got != want {
			w.fail(from, again, "%v, delete it, and %[1]v again, where the first has left %+v", call, t.settings)
		}
	}
}

// checkRelease is the fourth check: a topic that stays obeys its retention again.
func (w *walk) checkRelease(from, deleted world, call client) {
	hasOtherJobQueue := deleted.listed[mail] || deleted.listed[mailers]
	for _, t := range deleted.topics {
		s := t.settings
		awaitsOtherQueue := call.queue != mail && s.Mark == awaitsWorker
		isExcused := t.operatorKeeps || s.HoldsLetters || hasOtherJobQueue || awaitsOtherQueue || t.heldUnmarked || !s.Deletes
		if t.exists && !isExcused && (s.Retention == OwnNone || s.DeleteFinished == On) {
			w.fail(from, deleted, "%v keeps a topic from its retention", call)
		}
	}
}

// pair is two clients on one cluster.
type pair struct {
	world   world
	clients [2]client
}

// interleaveAll makes the first check for any two calls, in any order of their steps.
func (w *walk) interleaveAll(from world) {
	calls := everyCall()
	for i, first := range calls {
		for _, second := range calls[i:] {
			w.interleave(from, pair{from, [2]client{first, second}}, map[pair]bool{})
		}
	}
}

func (w *walk) interleave(from world, p pair, seen map[pair]bool) {
	if seen[p] {
		return
	}
	seen[p] = true
	if len(seen) > stepsMax*stepsMax*stepsMax {
		w.fail(from, p.world, "%v and %v do not end", p.clients[0], p.clients[1])
	}

	for i, c := range p.clients {
		if c.isOver() {
			continue
		}
		next := p
		other := &next.clients[1-i]
		isDeleting := other.call == deleteQueue && other.stage == planning
		next.clients[i].step(&next.world)
		next.world.forfeit(c)
		if isDeleting {
			joins := c.queue == other.queue && next.world.listed[c.queue] && !p.world.listed[c.queue]
			if joins && other.passed != DeleteGroup { // the coordinator admits no member during a deletion
				continue
			}
			next.world.forfeit(*other)
		}

		if loss := findLoss(p.world, next.world, next.clients[i]); loss != "" {
			w.fail(from, next.world, "%v, beside %v: %s", c, *other, loss)
		}
		w.interleave(from, next, seen)
	}
}
