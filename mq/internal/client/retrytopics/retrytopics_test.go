package retrytopics

import (
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/mq/internal/core/share"
)

var mail = Router{Names{"mail", "mail"}, Partitions}

func eachSeed(t *testing.T, check func(seed uint64, r *rand.Rand)) {
	for _, seed := range sim.Seeds(t, "1-5000", "1-500") {
		check(seed, rand.New(rand.NewPCG(seed, 0)))
	}
}

func failed(wait int64, recordDeliveries int32) Failure {
	return Failure{Kind: share.Release, Wait: wait, Failed: true, RecordDeliveries: recordDeliveries}
}

func stopped(recordDeliveries int32, suspect bool) Failure {
	return Failure{Kind: share.Release, Untouched: true, RecordDeliveries: recordDeliveries, Suspect: suspect}
}

// R40: however many deliveries do not happen, a job ends only after five runs as a suspect.
func TestOnlyRunsGiveAJobUp(t *testing.T) {
	eachSeed(t, func(seed uint64, r *rand.Rand) {
		var a Arrival
		runs := 0
		for admission := Run; admission != GiveUp; {
			a.RecordDeliveries += 1 + r.Int32N(3)
			var next Origin
			admission, next = Policy{Waits: true}.Admit(a)
			switch admission {
			case Detour:
				a = Arrival{Origin: next}
			case RunMarked, RunLast:
				a.Marked = true
				runs++
				require.Equal(t, runs > 3, admission == RunLast, "seed %d", seed)
			case Run:
				require.Less(t, a.RecordDeliveries, int32(detourAt), "seed %d", seed)
			}
		}
		require.Equal(t, 5, runs, "seed %d", seed)
		require.Zero(t, a.Deliveries, "seed %d", seed)
	})
}

func TestCrashesCanCountAsDeliveries(t *testing.T) {
	policy := Policy{Waits: true, CountsCrashes: true, DeliveriesMax: 20}
	admission, next := policy.Admit(Arrival{Origin{Deliveries: 18, Crashes: 2}, 2, true})
	require.Equal(t, Detour, admission)
	require.Equal(t, Origin{Deliveries: 19, Crashes: 2}, next)
	admission, _ = policy.Admit(Arrival{next, 2, true})
	require.Equal(t, GiveUp, admission)
}

func TestPlanChoosesTheReplacement(t *testing.T) {
	postponed := failed(0, 1)
	postponed.Postponed = true
	last := failed(5000, 1)
	last.Last = true
	for name, c := range map[string]struct {
		failure       Failure
		with, without Replacement // the waiting topic
	}{
		"a second's wait":            {failed(1000, 1), WaitingCopy, NoReplacement},
		"a stop":                     {stopped(1, false), NoReplacement, NoReplacement},
		"a second stop":              {stopped(2, false), WaitingCopy, NoReplacement},
		"a suspect's stop":           {stopped(1, true), WaitingCopy, NoReplacement},
		"postponed":                  {postponed, WaitingCopy, NoReplacement},
		"the record's last delivery": {failed(0, 10), WaitingCopy, DeadLetter},
		"the job's last delivery":    {last, DeadLetter, DeadLetter},
	} {
		plan := Policy{Letters: true, Waits: true, RecordDeliveriesMax: 10}.Plan(c.failure)
		require.Equal(t, c.with, plan.Write, name)
		require.Equal(t, c.without, Policy{Letters: true, RecordDeliveriesMax: 10}.Plan(c.failure).Write, name)
		if plan.Write == WaitingCopy {
			require.Equal(t, c.without, plan.After(Refused).Write, name)
			require.Equal(t, c.failure.Postponed, plan.After(Refused).Unsupported, name)
		}
	}
}

// R40, for any policy, failure and results of the writes.
func TestOnlyAnAcknowledgedReplacementAccepts(t *testing.T) {
	eachSeed(t, func(seed uint64, r *rand.Rand) {
		policy := Policy{Letters: r.IntN(2) == 0, Waits: r.IntN(2) == 0, RecordDeliveriesMax: 3}
		f := failed(r.Int64N(2000), 1+r.Int32N(3))
		f.Last = r.IntN(3) == 0
		f.Awaited = r.IntN(2) == 0
		if f.Last && r.IntN(2) == 0 {
			f.Kind = share.Reject
		}

		plan := policy.Plan(f)
		written, result := NoReplacement, Refused
		for plan.Write != NoReplacement {
			require.Greater(t, plan.Write, written, "seed %d", seed)
			written = plan.Write
			result = WriteResult(r.IntN(3))
			plan = plan.After(result)
		}

		o := plan.Outcome
		require.Equal(t, f.Awaited, o.Awaited, "seed %d", seed)
		require.Equal(t, result == Acknowledged, o.Kind == share.Accept, "seed %d", seed)
		switch result {
		case Acknowledged:
			require.Equal(t, written == DeadLetter, o.Last, "seed %d", seed)
		case Interrupted:
			require.EqualValues(t, share.Release, o.Kind, "seed %d", seed)
		case Refused:
			brokerGivesUp := o.Kind == share.Reject || f.RecordDeliveries == 3
			require.Equal(t, brokerGivesUp, o.Last, "seed %d", seed)
			require.Equal(t, brokerGivesUp && policy.Letters, written == DeadLetter, "seed %d", seed)
		}
	})
}

func TestHeaderFormats(t *testing.T) {
	require.Equal(t, "1700 2", string(Wait{1700, 2}.Encode()))
	require.Equal(t, "3 4 56 1700 2 5", string(Origin{3, 4, 56, 1700, 2, 5}.Encode()))
	withoutCrashes, _ := ParseOrigin([]byte("3 4 56 1700 2"))
	require.Equal(t, Origin{3, 4, 56, 1700, 2, 0}, withoutCrashes)
	require.Equal(t, []int32{0, 2, 0}, []int32{ParseReturns(""), ParseReturns("2"), ParseReturns("-1")})
	for _, text := range []string{"", "1", "1 16", "-1 0", "1  0", "x 0", "9223372036854775808 0", strings.Repeat("0", 21) + " 0"} {
		w, ok := ParseWait([]byte(text))
		require.False(t, ok, text)
		require.Zero(t, w)
	}
	for _, text := range []string{"1 2 3 4", "-1 0 0 0 0", "40000 0 0 0 0", "0 -2 0 0 0", "0 0 -1 0 0", "0 0 0 0 16"} {
		_, ok := ParseOrigin([]byte(text))
		require.False(t, ok, text)
	}
}

func TestHeadersRoundTrip(t *testing.T) {
	eachSeed(t, func(seed uint64, r *rand.Rand) {
		w := Wait{r.Int64() >> r.IntN(64), r.IntN(share.PrioritiesMax)}
		o := Origin{r.Int32N(share.Unlimited), r.Int32()>>r.IntN(32) - 1, r.Int64(), int64(r.Uint64()), w.Priority, r.Int32N(crashesMax)}
		require.Less(t, len(HeaderWait+HeaderRetry)+len(w.Encode())+len(o.Encode()), HeaderBytesMax/2+32)
		for _, later := range []string{"", " a later field"} {
			gotWait, _ := ParseWait(append(w.Encode(), later...))
			gotOrigin, _ := ParseOrigin(append(o.Encode(), later...))
			require.Equal(t, w, gotWait, "seed %d", seed)
			require.Equal(t, o, gotOrigin, "seed %d", seed)
		}
	})
}

func FuzzHeaders(f *testing.F) {
	f.Add([]byte("3 4 56 1700 2"), int64(0))
	f.Add([]byte("9223372036854775807 15"), int64(math.MaxInt64))
	f.Fuzz(func(t *testing.T, value []byte, timestamp int64) {
		o, _ := ParseOrigin(value)
		next := o.After(failed(0, 10))
		again, ok := ParseOrigin(next.Encode())
		require.True(t, ok)
		require.Equal(t, next, again)

		w, _ := ParseWait(value)
		move, stay := mail.Next(Waiting{Wait: w, Timestamp: timestamp, StampedByBroker: timestamp%2 != 0}, 1700)
		require.True(t, 0 <= stay && stay <= steps[0]+skewMax, stay)
		require.Equal(t, stay == 0, move.Topic != "")
	})
}

func TestDeliveriesCountOn(t *testing.T) {
	f := failed(0, 3)
	suspect := Origin{Deliveries: 4, Crashes: 3}
	require.Equal(t, Origin{Deliveries: 5}, suspect.After(f), "the record's other deliveries had no verdict")
	f.Untouched = true
	require.Equal(t, suspect, suspect.After(f))
	f.Postponed = true
	require.Equal(t, Origin{Deliveries: 4}, suspect.After(f))
	require.EqualValues(t, share.Unlimited-1, Origin{Deliveries: share.Unlimited}.Total(10))
}

// A mover reads each partition in order, while jobs arrive with waits of up to a day and some wrong timestamps.
func TestNoJobIsEarlyOrLate(t *testing.T) {
	eachSeed(t, func(seed uint64, r *rand.Rand) {
		var logs [Partitions][]Waiting
		const jobs = 20
		var now, nextArrival int64
		for sent, left, writes := 0, jobs, 0; left > 0; {
			if now == nextArrival {
				wait := int64(sim.LogUniform(r, 1, 24*3600*second))
				w := Waiting{Due: now + wait, Partition: PartitionFor(wait), Timestamp: now}
				if len(logs[w.Partition]) == 0 && r.IntN(2) == 0 {
					w.Timestamp += 3600 * second
				}
				logs[w.Partition] = append(logs[w.Partition], w)
				nextArrival += r.Int64N(5 * second)
				sent++
			}
			if sent == jobs {
				nextArrival = math.MaxInt64
			}

			wakeAt := nextArrival
			for i := range logs {
				if len(logs[i]) == 0 {
					continue
				}
				move, stay := mail.Next(logs[i][0], now)
				wakeAt = min(wakeAt, now+stay)
				if stay > 0 {
					continue
				}
				logs[i] = logs[i][1:]
				writes++
				if move.Topic == mail.Waiting() {
					logs[move.Partition] = append(logs[move.Partition], Waiting{Wait: move.Wait, Partition: move.Partition, Timestamp: now})
					continue
				}
				left--
				require.True(t, move.Wait.Due <= now && now <= move.Wait.Due+second, "seed %d: due at %d, moved at %d", seed, move.Wait.Due, now)
				require.Less(t, writes, 45*jobs, "seed %d", seed)
			}
			now = wakeAt
		}
	})
}

func TestWhereAJobGoes(t *testing.T) {
	way := func(r Router, isRetry bool) (topics []string) {
		move, _ := r.Next(Waiting{Priority: 1, IsRetry: isRetry}, 0)
		for more := true; more; move, more = r.Divert(move, 0) {
			topics = append(topics, move.Topic)
		}
		require.EqualValues(t, refusedWait, move.Wait.Due)
		return topics
	}
	all := []string{"mail.priority1", "mail.vivarium-retry.priority1", "mail.vivarium-retry", "mail.vivarium-waiting"}
	require.Equal(t, all, way(mail, false))
	require.Equal(t, all[1:], way(mail, true))
	require.Equal(t, "mail.vivarium-retry.orders.priority1", way(Router{Names: Names{"mail", "orders"}}, false)[0])
	require.Equal(t, all[0], mail.JobTopicOf(all[1]))
	require.Equal(t, "other", mail.JobTopicOf("other"))

	move, _ := Router{mail.Names, 2}.Next(Waiting{Due: math.MaxInt64}, second)
	require.EqualValues(t, 1, move.Partition, "the topic has too few partitions")
}

func TestOnlyARetryTopicMayHaveARetention(t *testing.T) {
	configs := map[string]string{
		"cleanup.policy": "delete", "message.timestamp.type": "CreateTime", "retention.ms": "1000", "retention.bytes": "-1", "max.message.bytes": "2000",
	}
	require.Empty(t, mail.Lacks(Topic{mail.RetryTopic(0), 1, configs}, 1000))
	require.Equal(t, "6 partitions, retention.ms=-1, max.message.bytes=2256 or more", mail.Lacks(Topic{mail.Waiting(), 1, configs}, 2000))
}

func TestUnfinished(t *testing.T) {
	for name, c := range map[string]struct {
		Progress
		want int64
	}{
		"a new group":           {Progress{2, 10, 10, Unknown, Unknown}, 8},
		"offsets that were set": {Progress{0, 10, 10, 7, Unknown}, 3},
		"one old job":           {Progress{0, 10, 10, 0, 1}, 1},
		"an open transaction":   {Progress{0, 10, 14, 0, 5}, 1},
		"expired records":       {Progress{10, 10, 10, 0, 10}, 0},
		"a start beyond an end": {Progress{0, 10, 10, 12, 0}, 0},
	} {
		require.Equal(t, c.want, c.Unfinished(), name)
	}
	require.True(t, Progress{0, 3000, 3000, 0, 1001}.BlockedBy(0, 1, 2000))
	require.False(t, Progress{0, 3000, 3000, 0, 1}.BlockedBy(0, 1, 2000), "one large batch was delivered whole")
	require.False(t, Progress{0, 2000, 2000, 0, 50}.BlockedBy(0, 1, 2000))
}

func TestFinishedAndLostRecords(t *testing.T) {
	require.EqualValues(t, 2, Progress{2, 10, 10, Unknown, Unknown}.FinishedBelow())
	require.EqualValues(t, 4, Progress{2, 10, 10, 4, 1}.FinishedBelow())
	require.EqualValues(t, 10, Progress{2, 10, 10, 4, 0}.FinishedBelow())
	require.True(t, Progress{0, 10, 10, 4, 6}.LostTo(5))
	require.False(t, Progress{0, 10, 10, 4, 5}.LostTo(5), "the stored start is behind")
	require.False(t, Progress{0, 10, 10, 4, 0}.LostTo(12))
}

func TestIndexCountsEachJobOnce(t *testing.T) {
	var x Index
	for range 2 {
		for offset, due := range []int64{0, 0, 5, 10, 30, 40, 20} {
			x.Add(Waiting{Due: due, Offset: int64(offset), IsRetry: offset%2 == 0})
		}
	}
	x.Forget(2)
	var tally Tally
	x.AddTo(&tally, 10)
	require.Equal(t, Tally{Delayed: 1, Retrying: 2, DueDelayed: 1, DueRetries: 1, RetryIn: 10}, tally)
}
