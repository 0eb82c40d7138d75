package kafkadiff

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// plant is a made-up sequence whose last request has got two responses that differ at one path. Its methods return
// changed copies.
type plant struct {
	steps              []kafkaStep
	route              kafkaRoute
	aborts             int
	path, ours, theirs string
	common             kafkaFields // other fields of both responses
}

func differ(path, ours, theirs string) plant { return plant{path: path, ours: ours, theirs: theirs} }

// to has the responses be those to the last of these requests, which is sent in the given version.
func (p plant) to(version int16, reqs ...kmsg.Request) plant {
	p.steps = make([]kafkaStep, len(reqs))
	for i, req := range reqs {
		p.steps[i].req = req
	}
	return p.inVersion(version)
}

func (p plant) inVersion(version int16) plant {
	p.steps = slices.Clone(p.steps)
	last := &p.steps[len(p.steps)-1]
	req := reflect.New(reflect.TypeOf(last.req).Elem())
	req.Elem().Set(reflect.ValueOf(last.req).Elem())
	last.req = req.Interface().(kmsg.Request)
	last.req.SetVersion(version)
	return p
}

func (p plant) says(ours, theirs string) plant { p.ours, p.theirs = ours, theirs; return p }
func (p plant) at(path string) plant           { p.path = path; return p }
func (p plant) with(common kafkaFields) plant  { p.common = common; return p }
func (p plant) routed(r kafkaRoute) plant      { p.route = r; return p }
func (p plant) aborted(n int) plant            { p.aborts = n; return p }

// differences compares the responses as TestKafkaDiff does.
func (p plant) differences() []kafkaDifference {
	fields := func(value string) kafkaFields {
		f := kafkaFields{}
		maps.Copy(f, p.common)
		if value != "" {
			f[p.path] = value
		}
		return f
	}
	return kafkaDifference{steps: p.steps, route: p.route, aborts: p.aborts, answer: fields(p.ours), apache: fields(p.theirs)}.byField()
}

func (p plant) excusedBy(r *kafkaDiffRule) bool {
	all := p.differences()
	return r.excuses(&all[0], all)
}

// rulePlants is the case that a rule is meant for, and faults of a broker that come close to it.
type rulePlants struct {
	own    plant
	faults map[string]plant
}

// neighbours returns the planted faults and those that follow from the rule itself: the same responses to another kind
// of request or in another version, and other values.
func (p rulePlants) neighbours(r *kafkaDiffRule) map[string]plant {
	faults := maps.Clone(p.faults)
	faults["another kind of request"] = p.own.to(r.from, kmsg.NewPtrSyncGroupRequest())
	if r.from > 0 {
		faults["an earlier version"] = p.own.inVersion(r.from - 1)
	}
	if r.before > 0 {
		faults["a later version"] = p.own.inVersion(r.before)
	}
	if r.ours != "" {
		faults["another value here"] = p.own.says("999", p.own.theirs)
	}
	if r.theirs != "" {
		faults["another value there"] = p.own.says(p.own.ours, "999")
	}
	return faults
}

// TestKafkaDiffPlantedFaults shows that each rule excuses its own case, that no rule excuses the faults beside it, and
// that each condition of a rule has a fault which would pass without it. It needs no broker.
func TestKafkaDiffPlantedFaults(t *testing.T) {
	plants := kafkaPlants()
	for i := range kafkaDiffRules {
		rule := &kafkaDiffRules[i]
		p := plants[rule.name()]
		delete(plants, rule.name()) // a second rule of this name finds none
		t.Run(rule.name(), func(t *testing.T) {
			require.NotEmpty(t, p.faults, "the rule has no entry in kafkaPlants")
			require.True(t, p.own.excusedBy(rule), "its own case")
			for name, fault := range p.neighbours(rule) {
				all := fault.differences()
				if by := all[0].allowed(all); by != nil {
					t.Errorf("the fault %q is excused by %v", name, by)
				}
			}
			letsOnePass := func(r kafkaDiffRule) bool {
				return slices.ContainsFunc(slices.Collect(maps.Values(p.faults)), func(fault plant) bool { return fault.excusedBy(&r) })
			}
			anyRequest, anyResponse := *rule, *rule
			anyRequest.covers, anyResponse.when = nil, nil
			require.Equal(t, rule.covers != nil, letsOnePass(anyRequest), "a fault that only the condition on the request stops")
			require.Equal(t, rule.when != nil, letsOnePass(anyResponse), "a fault that only the condition on the responses stops")
		})
	}
	require.Empty(t, slices.Collect(maps.Keys(plants)), "plants without a rule")
}

// An error code that a rule allows excuses the other fields of its own partition, and not those of the next one.
func TestKafkaDiffErrorCodeExcusesItsElement(t *testing.T) {
	const first, second = inPartition, "Topics[§a].Partitions[1]."
	all := kafkaDifference{
		steps:  plant{}.to(5, kafkaListOffsets("§a", 0, -1, -2)).steps,
		answer: kafkaFields{first + "ErrorCode": "0", first + "Offset": "3", second + "Offset": "3"},
		apache: kafkaFields{first + "ErrorCode": "74", first + "Offset": "-1", second + "Offset": "4"},
	}.byField()
	excused := map[string]bool{}
	for _, d := range all {
		excused[d.path] = d.allowed(all) != nil
	}
	require.Equal(t, map[string]bool{first + "ErrorCode": true, first + "Offset": true, second + "Offset": false}, excused)
}
