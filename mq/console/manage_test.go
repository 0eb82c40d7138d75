package console

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/base/queueseam"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/mq/table"
)

func TestManagingAQueue(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		const declaration = `{"name":"q","topic":"t","deadLetters":"dead","priorities":"2"}`
		b.call("declare", `{"name":"q","topic":"t","priorities":"17"}`, http.StatusBadRequest)
		for _, fields := range []string{`"name":"q ","topic":"t"`, `"name":"q","topic":"__consumer_offsets"`, `"name":"__consumer_offsets"`} {
			b.call("declare", "{"+fields+"}", http.StatusBadRequest)
		}
		b.call("declare", declaration, http.StatusOK)
		b.call("declare", declaration, http.StatusConflict)
		q := must(b.client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t", Priorities: 2}))
		require.NoError(b, q.Send(b.Context(), &mq.Message{}, &mq.Message{}, &mq.Message{}, &mq.Message{Value: []byte("soon"), Delay: time.Hour, Priority: 1}))
		ctx, cancel := context.WithTimeout(b.Context(), 2*time.Second)
		defer cancel()
		require.NoError(b, q.Receive(ctx, func(context.Context, *mq.Message) error { return mq.Reject(errors.New("broken")) }))
		b.watch("queues").until("detail", `^{'queues':\[{'name':'q','topics':\['t'\],'priorities':2,[^}]*'dead letters'[^}]*'delayed':1,'dead':3}\]}$`)

		v := b.watch("queue&name=q")
		page := decoded[queuePage](v.until("detail", `'soon'.*'broken'`))
		do := func(action, ref string, status int) string {
			return b.call("queue", fmt.Sprintf(`{"queue":"q","action":%q,"refs":[%q]}`, action, ref), status)
		}
		do("drop", "x", http.StatusBadRequest)
		do("burn", "0-0", http.StatusBadRequest)
		require.JSONEq(b, `{"count":1}`, do("cancel", page.Delayed.Messages[0].Ref, http.StatusOK))
		require.JSONEq(b, `{"count":1}`, do("drop", "0-1", http.StatusOK))
		require.JSONEq(b, `{"count":1}`, do("redrive", "0-2", http.StatusOK))
		do("pause", "", http.StatusOK)
		v.until("detail", `'paused':true,'receivers':0,'ready':1,'dead':1`)
		b.watch("group&name=q").until("group", `'dead':'1'`)
		require.JSONEq(b, `{"count":1}`, do("purge", "", http.StatusOK))
		do("delete", "", http.StatusOK)
		v.until("detail", `'queue':null`)
		do("resume", "", http.StatusNotFound)
	})
}

func TestQueuePageListsASchedule(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Declare(b.Context()))
		require.NoError(b, q.Send(b.Context(), &mq.Message{ID: "report", Repeat: &mq.Schedule{Cron: "0 0 1 7 *", Zone: "Asia/Tokyo"}}))

		v := b.watch("queue&name=q")
		page := decoded[queuePage](v.until("detail", `'schedules':1.*'repeat':'0 0 1 7 \* in Asia/Tokyo'`))
		cancel := fmt.Sprintf(`{"queue":"q","action":"cancel","refs":[%q]}`, page.Schedules.Messages[0].Ref)
		require.JSONEq(b, `{"count":1}`, b.call("queue", cancel, http.StatusOK))
	})
}

func TestFindingAndCancellingByKey(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		require.NoError(b, q.Send(b.Context(), slices.Repeat([]*mq.Message{{Key: []byte("a")}}, listedMax+1)...))
		require.NoError(b, q.Send(b.Context(), &mq.Message{Key: []byte("a"), Delay: time.Hour}, &mq.Message{Key: []byte("b")}))
		find := func(key string) findResult {
			return decoded[findResult](b.call("find?queue=q&key="+key, "", http.StatusOK))
		}

		found := find("a+")
		require.Equal(b, "a", found.Key)
		require.Len(b, found.Messages, listedMax)
		require.Equal(b, map[mq.MessageState]int{mq.StateReady: listedMax + 1, mq.StateDelayed: 1}, found.Counts)
		b.call("find?queue=q&key=a&id=7", "", http.StatusBadRequest)
		b.call("queue", `{"queue":"q","action":"cancelKey"}`, http.StatusBadRequest)

		require.JSONEq(b, fmt.Sprintf(`{"count":%d}`, listedMax+2), b.call("queue", `{"queue":"q","action":"cancelKey","key":"a"}`, http.StatusOK))
		require.Empty(b, find("a").Messages)
		require.Len(b, find("b").Messages, 1)
	})
}

func TestRedrivingATablesInput(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("in", 1)
		b.send(&mq.Record{Topic: "in", Key: []byte("k")})
		orders := must(table.Open(b.Context(), b.client, table.Config[int]{Topic: "orders"}))
		ctx, cancel := context.WithTimeout(b.Context(), 2*time.Second)
		defer cancel()
		cfg := table.ProcessConfig{Input: "in", DeadLetters: "dead"}
		require.NoError(b, orders.Process(ctx, cfg, func(*mq.Transaction, *mq.Record, *int) error { return mq.Reject(errors.New("broken")) }))

		b.watch("queues").until("detail", `^{'queues':\[{'name':'orders.process',[^}]*'alerts':\['dead letters'\][^}]*'dead':1}\]}$`)
		v := b.watch("queue&name=orders.process")
		page := decoded[queuePage](v.until("detail", `'broken'`))
		action := fmt.Sprintf(`{"queue":"orders.process","action":"redrive","refs":[%q]}`, page.Dead.Messages[0].Ref)
		require.JSONEq(b, `{"count":1}`, b.call("queue", action, http.StatusOK))
		v.until("detail", `'deadLetters':'dead','receivers':0,'ofTable':true}`)

		ctx, cancel = context.WithTimeout(b.Context(), 20*time.Second)
		defer cancel()
		require.NoError(b, orders.Process(ctx, cfg, func(*mq.Transaction, *mq.Record, *int) error { return mq.Reject(errors.New("again")) }))
		v.until("detail", `'again'`)
		require.JSONEq(b, `{"count":1}`, b.call("queue", `{"queue":"orders.process","action":"redriveAll"}`, http.StatusOK))

		require.NoError(b, must(b.client.NewQueue(mq.JobQueue("word.process"))).Declare(b.Context()))
		require.NotContains(b, b.watch("queue&name=word.process").until("detail", `'name':'word.process'`), "ofTable")
	})
}

func TestWhatIsWrongWithJobs(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(queueseam.Bare(mq.QueueConfig{Name: "q", Topic: "t", Concurrency: 2, RetryBackoff: time.Hour})))
		require.NoError(b, q.Declare(b.Context()))
		list := b.watch("queues")
		require.NotContains(b, list.until("detail", `'name':'q'`), "alerts")
		b.cluster.Produce("t", "fail", "reject", "accept", "hang")
		list.until("detail", `'alerts':\['no receiver'\]`)

		go q.Receive(b.Context(), func(ctx context.Context, m *mq.Message) error {
			if string(m.Value) == "hang" {
				<-ctx.Done()
			}
			return map[string]error{"fail": fmt.Errorf("try %d", m.Deliveries), "reject": mq.Reject(nil)}[string(m.Value)]
		})
		list.until("detail", `'alerts':\['1 dropped','retries','handler busy for 3\d s'\]`)
		page := b.watch("queue&name=q")
		page.until("detail", `'handled':1,'failed':2.*'running':.*'hang'.*'retrying':.*'t:0-0'.*'try 1'`)
		b.call("queue", `{"queue":"q","action":"retry","refs":["0-0"]}`, http.StatusBadRequest)
		require.JSONEq(b, `{"count":1}`, b.call("queue", `{"queue":"q","action":"retry","refs":["t:0-0"]}`, http.StatusOK))
		page.until("detail", `'try 2'`)
		require.JSONEq(b, `{"count":1}`, b.call("queue", `{"queue":"q","action":"retryAll"}`, http.StatusOK))

		groups := b.watch("groups")
		require.NoError(b, q.Pause(b.Context()))
		groups.until("group/q", `'cause':'paused'`)
		require.NoError(b, q.Resume(b.Context()))
		groups.until("group/q", `'cause':'lock held'`)
	})
}

func TestLargeWaitingJobsShortenTheirList(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		q := must(b.client.NewQueue(mq.JobQueue("q")))
		for range 20 {
			require.NoError(b, q.Send(b.Context(), &mq.Message{Value: make([]byte, waitingBytesMax/16)}))
		}
		page := decoded[queuePage](b.watch("queue&name=q").until("detail", `'ready':20`))
		require.Empty(b, page.Waiting.Problem)
		require.Len(b, page.Waiting.Messages, 16)
	})
}

func TestCreatingSettingAndResetting(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		for _, body := range []string{`{"name":"t","partitions":"0"}`, `{"name":"__t"}`, `{"name":"t","settings":[["retention.ms","soon"]]}`, `{"name":"a b"}`} {
			b.call("create", body, http.StatusBadRequest)
		}
		b.call("create", `{"name":"t","partitions":"2","settings":[["retention.ms","-1"]]}`, http.StatusOK)
		b.call("create", `{"name":"t"}`, http.StatusConflict)
		b.call("setting", `{"topic":"t","name":"retention.bytes","value":"1000000"}`, http.StatusOK)
		b.call("setting", `{"topic":"t","name":"retention.ms"}`, http.StatusOK)
		b.call("setting", `{"topic":"t","name":"retention.ms","value":"soon"}`, http.StatusBadRequest)
		b.watch("topic&name=t").until("detail", `^\[{'name':'retention.bytes','value':'1000000'},{[^}]*'default':true`)

		records := numbered("t", 5)
		for i, r := range records {
			r.Timestamp = time.Now().Add(time.Duration(i-5) * time.Minute)
		}
		b.send(records...)
		b.commit("g", "t", 1)
		require.NoError(b, must(b.client.NewQueue(mq.QueueConfig{Name: "q", Topic: "t"})).Declare(b.Context()))
		b.call("setting", `{"topic":"__consumer_offsets","name":"retention.ms","value":"1"}`, http.StatusBadRequest)
		for _, name := range []string{"g", "q"} {
			v := b.watch("group&name=" + name)
			v.until("group", name)
			reset := func(rest string, status int) {
				b.call("reset", fmt.Sprintf(`{"group":%q,"topic":"t",%s}`, name, rest), status)
			}
			for rest, offset := range map[string]string{
				`"to":"latest"`: "5", `"to":"earliest"`: "0", `"to":"offset","at":"2","partition":"0"`: "2",
				fmt.Sprintf(`"to":"time","at":"%d"`, records[3].Timestamp.UnixMilli()): "3",
			} {
				reset(rest, http.StatusOK)
				v.until("position/t/0", `'offset':'`+offset)
			}
			for _, rest := range []string{`"to":"offset","at":"2"`, `"to":"time"`, `"to":"latest","at":"1"`, `"to":"x"`} {
				reset(rest, http.StatusBadRequest)
			}
		}
		b.call("setting", `{"group":"q","name":"queue.deliveries.max","value":"77"}`, http.StatusOK)
		b.watch("group&name=q").until("group", `'queue.deliveries.max','value':'77'`)
		b.consume(mq.ConsumerConfig{}, func(*mq.Record) {})
		b.watch("group&name=g").until("group", `'Stable'`)
		b.call("reset", `{"group":"g","topic":"t","to":"earliest"}`, http.StatusConflict)
		const running = `{"group":"g","topic":"t","to":"offset","at":"1","partition":"0",%s}`
		preview := b.call("reset", fmt.Sprintf(running, `"preview":true`), http.StatusOK)
		require.Contains(b, preview, `"members":1`)
		began := time.Now()
		b.call("reset", fmt.Sprintf(running, `"confirmed":`+preview), http.StatusOK)
		require.GreaterOrEqual(b, time.Since(began), 10*time.Second, "the response follows the pause")
		require.EqualValues(b, 4, must(b.client.GroupLag(b.Context(), "g", "t"))[0])

		b.watch("group&name=g").until("group", `'Stable'`)
		short, cancel := context.WithTimeout(b.Context(), 3*time.Second)
		defer cancel()
		require.ErrorContains(b, b.client.ResetGroup(short, "g", "t", mq.AtEnd()), "the reset holds")
		b.call("reset", fmt.Sprintf(running, `"confirmed":`+strings.Replace(preview, `"members":1`, `"members":0`, 1)), http.StatusOK)
		require.EqualValues(b, 4, must(b.client.GroupLag(b.Context(), "g", "t"))[0], "a reset in the pause corrects the first")
		b.call("reset", `{"group":"nobody","topic":"t","to":"earliest"}`, http.StatusNotFound)
	})
}

func TestResetGoesWhereItsQuestionSaid(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		b.create("t", 1)
		b.send(numbered("t", 100)...)
		b.commit("g", "t", 3)
		b.watch("groups").until("group/g", `'lag':'97'`)
		const reset = `{"group":"g","topic":"t","to":"latest",%s}`
		preview := b.call("reset", fmt.Sprintf(reset, `"preview":true`), http.StatusOK)
		b.send(numbered("t", 50)...)
		b.call("reset", fmt.Sprintf(reset, `"confirmed":`+preview), http.StatusOK)
		require.EqualValues(b, 100, must(b.client.CommittedOffsets(b.Context(), "g"))[mq.TopicPartition{Topic: "t"}].Offset)

		require.NoError(b, b.client.DeleteTopics(b.Context(), "t"))
		b.create("t", 1)
		b.commit("g", "t", 0)
		require.Contains(b, b.call("reset", fmt.Sprintf(reset, `"confirmed":`+preview), http.StatusConflict), "no offset 100")
	})
}

func TestSettingsOfTheBrokersAreInherited(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		require.NoError(b, b.client.AlterBrokerConfigs(b.Context(), mq.AllBrokers, mq.ConfigChange{Name: "log.retention.ms", Value: "172800000"}))
		require.NoError(b, b.client.CreateTopic(b.Context(), mq.TopicSpec{Name: "t", Configs: map[string]string{"retention.bytes": "99"}}))
		b.watch("topic&name=t").until("detail", `'retention.bytes','value':'99'}.*'retention.ms','value':'172800000','inherited':true`)
	})
}

func TestRedriveBlocksOnlyItsOwnQueue(t *testing.T) {
	onCluster(t, 1, func(b *bench) {
		for _, name := range []string{"a", "b"} {
			require.NoError(b, must(b.client.NewQueue(mq.JobQueue(name))).Declare(b.Context()))
		}
		be := must(b.handler.acquireBackend())
		defer b.handler.releaseBackend(be)
		require.NoError(b, be.beginRedrive("a"))
		b.call("queue", `{"queue":"a","action":"redriveAll"}`, http.StatusConflict)
		b.call("queue", `{"queue":"b","action":"redriveAll"}`, http.StatusOK)
	})
}
