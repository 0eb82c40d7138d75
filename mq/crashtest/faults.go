package crashtest

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/mqtest"
)

// unreplicatedTime is how long a broker is cut off from its followers before it dies. It is too short for the broker to
// resign.
const unreplicatedTime = 100 * time.Millisecond

// fault disturbs the service under test once, as one step of a seed's plan. Its method run picks a kind of fault, waits
// for the moment to strike, and calls the kind's method below. That method logs what it does in the story, the round's
// event log, and restores brokers and links before it returns. All of this runs on the round's goroutine.
type fault struct {
	step // the seed's random choices: position, skipCount, victimChoice, delayAfterBurst and holdTime

	cluster  *mqtest.Cluster
	service  *service
	story    *story
	timing   *timing
	burstFed <-chan struct{} // signals that the load has sent a burst of inputs

	victim  *Process
	request *heldRequest // the victim's request that waits at its broker; nil unless the kind has atRequest
	call    *caughtCall  // the victim's blocked call of Process.Call; nil unless the kind has atCall
}

func (f *fault) run() {
	kinds := kindsFor(f.service)
	kind := kinds[kindAt(f.position, len(kinds))]
	switch {
	case kind.atRequest != nil:
		f.request = holdNextRequest(f.cluster, f.service, kind.atRequest, f.skipCount)
		if f.request == nil {
			f.crashInstead(kind.atRequest.name)
			return
		}
		f.victim = f.request.sender
	case kind.atCall:
		f.call = f.service.failTrap.await(f.skipCount, f.timing.recovery)
		if f.call == nil {
			f.crashInstead("Call")
			return
		}
		f.victim = f.call.caller
	default:
		f.victim = f.awaitBusyProcess()
	}
	kind.apply(f)
}

// crashInstead falls back to a plain crash, when the request or call that the fault has awaited did not come.
func (f *fault) crashInstead(awaited string) {
	f.story.add("no hit: a fault has waited %v for a %s of %s", f.timing.recovery, awaited, f.service.name)
	f.victim = f.awaitBusyProcess()
	f.crashOne()
}

// awaitBusyProcess waits until the service has produced or committed, and then for the next burst of inputs. It returns
// the process that sent that request if it still lives, since other processes may own no partition with inputs.
func (f *fault) awaitBusyProcess() *Process {
	request := holdNextRequest(f.cluster, f.service, workRequests, 0)
	if request != nil {
		request.pass()
	}
	select {
	case <-f.burstFed:
	case <-time.After(f.timing.recovery):
	}
	time.Sleep(f.delayAfterBurst)

	if request != nil && !request.sender.killed.Load() {
		return request.sender
	}
	candidates := f.service.living()
	if len(candidates) == 0 { // all wait for their restart
		candidates = f.service.processes()
	}
	slices.SortFunc(candidates, func(a, b *Process) int { return cmp.Compare(a.Name, b.Name) })
	return candidates[f.victimChoice%len(candidates)]
}

// crashOne crashes a process in one of its next calls of Process.Alive or Process.Call, which the test's fakes of other
// systems make. The trap that catches the call kills the caller. If no such call comes, crashOne kills the victim.
func (f *fault) crashOne() {
	if call := f.service.crashTrap.await(f.skipCount, f.timing.recovery); call != nil {
		f.story.add("%s crashes as it calls %s", call.caller.Name, call.name)
		return
	}
	f.story.add("%s crashes", f.victim.Name)
	f.victim.kill()
}

func (f *fault) crashAll() {
	f.story.add("every process of %s crashes", f.service.name)
	for _, p := range f.service.living() {
		p.kill()
	}
}

func (f *fault) deploy() {
	f.story.add("%s is told to stop, for a deploy", f.victim.Name)
	f.victim.cancel()
	f.awaitStop()
}

func (f *fault) awaitStop() {
	if !f.victim.task.wait(f.timing.gracePeriod) {
		f.story.add("%s has not stopped within %v, and is killed", f.victim.Name, f.timing.gracePeriod)
		f.victim.kill()
	}
}

func (f *fault) cutOff() {
	reconnect := f.awaitTakeover()
	reconnect()
}

// awaitTakeover cuts the victim off until reconnect is called, and waits while other processes take its work over.
func (f *fault) awaitTakeover() (reconnect func()) {
	f.story.add("%s is cut off from the brokers", f.victim.Name)
	endPartition := f.partition(f.victim.host)
	f.victim.cutOff.Store(true)
	time.Sleep(f.timing.takeover)

	return func() {
		f.story.add("%s reaches the brokers again", f.victim.Name)
		f.victim.cutOff.Store(false)
		endPartition()
	}
}

func (f *fault) failCall() {
	f.story.add("%v fails", f.call)
	f.call.result <- fmt.Errorf("crashtest: %s has failed", f.call.name)
}

// stallCall blocks a call until another process has taken over. It also cuts the victim off, since the heartbeats of
// the victim's client would otherwise keep its partitions.
func (f *fault) stallCall() {
	f.story.add("%v stalls", f.call)
	reconnect := f.awaitTakeover()

	f.story.add("that call continues")
	f.call.result <- nil
	time.Sleep(f.timing.pause) // so that the process acts before it learns of the takeover
	reconnect()
}

// partition cuts a host off from all other brokers, until reconnect is called.
func (f *fault) partition(host string) (reconnect func()) {
	brokers := f.cluster.IDs()
	for _, id := range brokers {
		f.cluster.Network.Isolate(host, mqtest.Host(id))
	}
	return func() {
		for _, id := range brokers {
			f.cluster.Network.Join(host, mqtest.Host(id))
		}
	}
}

func (f *fault) killBroker() {
	brokers := f.cluster.IDs()
	id := brokers[f.victimChoice%len(brokers)]
	f.story.add("broker %d is killed", id)
	f.cluster.Kill(id)
	f.restartLater(id)
}

func (f *fault) restartLater(broker int32) {
	time.Sleep(f.holdTime)
	f.cluster.Restart(broker)
	f.story.add("broker %d is back", broker)
}

func (f *fault) moveLeaders() {
	f.story.add("all leaders and coordinators move")
	f.cluster.MoveAllLeaders()
}

func (f *fault) crashBeforeRequest() {
	f.story.add("%v is held", f.request)
	time.Sleep(f.holdTime)

	f.story.add("%s crashes, and that request is lost", f.victim.Name)
	f.victim.kill()
	f.request.drop()
}

func (f *fault) crashAfterRequest() {
	f.request.Serve()
	f.story.add("%v is executed, and %s crashes before the response", f.request, f.victim.Name)
	f.victim.kill()
	f.request.drop()
}

func (f *fault) deployDuringRequest() {
	f.story.add("%v is held, and %s is told to stop, for a deploy", f.request, f.victim.Name)
	f.victim.cancel()
	if f.victim.task.wait(f.holdTime) {
		f.story.add("%s has stopped, and that request is lost", f.victim.Name)
		f.request.drop()
		return
	}

	f.story.add("that request continues")
	f.request.pass()
	f.awaitStop()
}

func (f *fault) delayRequest() {
	f.story.add("%v is delayed by %.1fs", f.request, f.holdTime.Seconds())
	time.Sleep(f.holdTime)
	f.request.pass()
}

// refuseRequest uses an error that clients do not retry, and that does not blame the record. It waits first, so that
// there are later inputs that could overtake the failed one.
func (f *fault) refuseRequest() {
	f.story.add("%v is held", f.request)
	time.Sleep(f.holdTime)

	f.story.add("that request is refused with TOPIC_AUTHORIZATION_FAILED")
	f.request.respond(f.request.Refuse(mq.ErrTopicAuthorizationFailed))
}

func (f *fault) loseResponse() {
	f.request.Serve()
	f.story.add("%v is executed, and its response is lost", f.request)
	f.request.drop()
}

// killBrokerBeforeReplication loses a record that only its leader has acknowledged.
func (f *fault) killBrokerBeforeReplication() {
	id := f.request.Broker
	f.story.add("%v is executed, and the broker is killed before another has a copy", f.request)
	reconnect := f.partition(mqtest.Host(id))
	go f.request.pass() // with acks=all it returns when the broker dies
	time.Sleep(unreplicatedTime)

	f.cluster.Kill(id)
	for _, other := range f.cluster.IDs() { // otherwise the bytes that the cut links hold would still arrive
		f.cluster.Network.Reset(mqtest.Host(id), mqtest.Host(other))
	}
	reconnect()
	f.restartLater(id)
}
