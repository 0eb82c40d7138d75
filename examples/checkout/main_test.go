//go:build unix

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/security/secret"
	"github.com/vivarium-go/vivarium/internal/testtools/sim"
	"github.com/vivarium-go/vivarium/internal/testtools/testlog"
	"github.com/vivarium-go/vivarium/internal/testtools/testport"
	"github.com/vivarium-go/vivarium/internal/testtools/testsecret"
	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

// patience outlasts the sessions and transactions of killed replicas, also on a busy machine.
const patience = 3 * time.Minute

// The tests start their own binary as the service.
func TestMain(m *testing.M) {
	if os.Getenv("CHECKOUT_TEST_CHILD") != "" {
		main()
		return
	}
	m.Run()
}

var listeningLine = regexp.MustCompile(`listening on (\S+)\n`)

type replica struct {
	*exec.Cmd
	t      *testing.T
	output testlog.Buffer
}

func start(t *testing.T, bus, payWithin string) *replica {
	r := &replica{Cmd: exec.CommandContext(t.Context(), os.Args[0], "-pay-within", payWithin), t: t}
	r.Env = append(os.Environ(), "CHECKOUT_TEST_CHILD=1", "BUS="+bus, "LISTEN=127.0.0.1:0")
	r.Stdout, r.Stderr = &r.output, &r.output
	require.NoError(t, r.Start())
	t.Cleanup(func() {
		_ = r.Wait()
		if t.Failed() {
			t.Logf("%s:\n%s", bus, r.output.String())
		}
	})
	return r
}

// request returns the response's status and body, or 0 if there is no response.
func (r *replica) request(method, path string) (int, string) {
	testwait.Within(r.t, patience, "the replica listens", func() bool { return listeningLine.MatchString(r.output.String()) })
	request, err := http.NewRequest(method, "http://"+listeningLine.FindStringSubmatch(r.output.String())[1]+"/orders/"+path, nil)
	require.NoError(r.t, err)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, ""
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return response.StatusCode, string(body)
}

func (r *replica) post(id string, steps ...string) {
	for _, step := range steps {
		testwait.Within(r.t, patience, "the step is accepted", func() bool {
			status, _ := r.request("POST", id+"/"+step)
			return status == http.StatusAccepted
		})
	}
}

// awaitStatus waits until an order has one of the statuses, and returns it.
func (r *replica) awaitStatus(id string, statuses ...string) string {
	var o order
	testwait.Within(r.t, patience, fmt.Sprint("order ", id, " is ", statuses), func() bool {
		_, body := r.request("GET", id)
		return json.Unmarshal([]byte(body), &o) == nil && slices.Contains(statuses, o.Status)
	})
	return o.Status
}

func (r *replica) awaitMail(id, text string) {
	testwait.Within(r.t, patience, "the mail "+text, func() bool { return r.output.Count(fmt.Sprintf("mail for order %q: %s", id, text)) > 0 })
}

func (r *replica) kill() {
	require.NoError(r.t, r.Process.Kill())
	require.ErrorContains(r.t, r.Wait(), "killed")
}

func (r *replica) terminate() {
	require.NoError(r.t, r.Process.Signal(syscall.SIGTERM))
	require.NoError(r.t, r.Wait())
}

func TestOnOneDisk(t *testing.T) {
	t.Parallel()
	bus := "file:" + t.TempDir()
	r := start(t, bus, "1h")
	status, _ := r.request("GET", "1")
	require.Equal(t, http.StatusNotFound, status)
	status, _ = r.request("POST", "1/remind")
	require.Equal(t, http.StatusNotFound, status)
	r.post("1", "pay", "place", "place", "ship", "pay")
	r.awaitStatus("1", "paid")
	r.awaitMail("1", "receipt (now paid)")
	r.awaitMail("1", "thank you")
	r.terminate()
	require.Equal(t, 2, r.output.Count("mail for order"))
	require.NotContains(t, r.output.String(), "WARN")

	r = start(t, bus, "200ms")
	r.post("1", "ship")
	r.post("2", "place")
	r.awaitStatus("1", "shipped")
	r.awaitStatus("2", "timed out")
	r.awaitMail("2", "cancelled (now timed out)")
	r.post("2", "pay")
	r.awaitStatus("2", "refunded")
	r.terminate()
}

// lives has the mails of each way through an order's life, by its last status.
var lives = map[string]string{
	"shipped":   "^thank you;(please pay;)?receipt;on its way;$",
	"timed out": "^thank you;(please pay;)?cancelled;$",
	"refunded":  "^thank you;(please pay;)?cancelled;too late, refunded;$",
}

// Each seed kills one replica while steps are in flight, and starts it again.
func TestKillsOfThreeReplicas(t *testing.T) {
	if sim.Sampled() {
		t.Skip("it waits 20 s for the sessions of killed replicas; set VIVARIUM_WHOLE_SWEEPS=1")
	}
	t.Parallel()
	var hosts, seeds []string
	for ports := range slices.Chunk(testport.Free(t, 9), 3) {
		hosts = append(hosts, fmt.Sprintf("127.0.0.1:%d:%d:%d", ports[0], ports[1], ports[2]))
		seeds = append(seeds, fmt.Sprint("127.0.0.1:", ports[0]))
	}
	secretFile := testsecret.File(t, secret.New())
	dir := t.TempDir()
	startReplica := func(i int) *replica {
		return start(t, fmt.Sprintf("node:%s/%d?hosts=%s&secret-file=%s&id=%d", dir, i, strings.Join(hosts, ","), secretFile, i+1), "8s")
	}
	replicas := []*replica{startReplica(0), startReplica(1), startReplica(2)}
	replicas[0].post("first", "place", "pay")
	for _, r := range replicas {
		r.awaitStatus("first", "paid", "refunded")
	}
	client, err := mq.Open(t.Context(), "kafka://"+strings.Join(seeds, ",")+"?secret-file="+secretFile)
	require.NoError(t, err)
	defer client.Close()
	// The queue deletes no finished job that a group has yet to read.
	require.NoError(t, client.CommitOffsets(t.Context(), "audit", map[mq.TopicPartition]mq.CommittedOffset{{Topic: "mails"}: {}}))

	statuses := map[string]string{}
	for _, seed := range sim.Seeds(t, "1", "1") {
		victim := int(seed % 3)
		survivor := replicas[(victim+1)%3]
		const orders = 60
		for i := range orders {
			id := fmt.Sprint(seed, "-", i)
			survivor.post(id, "place")
			if i == 20+int(seed*7%20) {
				replicas[victim].kill()
			}
			if i%3 > 0 {
				survivor.post(id, "pay", "ship")
			}
		}

		replicas[victim] = startReplica(victim)
		for i := range orders {
			id := fmt.Sprint(seed, "-", i)
			want := []string{"timed out"}
			if i%3 > 0 {
				want = []string{"shipped", "refunded"}
			}
			statuses[id] = replicas[victim].awaitStatus(id, want...)
		}
	}

	mails := mailsByOrder(t, client)
	for id, status := range statuses {
		require.Regexp(t, lives[status], mails[id], "order %s is %s", id, status)
	}
}

// mailsByOrder returns the texts of all mail jobs that were committed so far.
func mailsByOrder(t *testing.T, client *mq.Client) map[string]string {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	producer, err := client.NewProducer(mq.ProducerConfig{})
	require.NoError(t, err)
	require.NoError(t, producer.SendSync(ctx, &mq.Record{Topic: "mails", Key: []byte("the end")}))
	consumer, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"mails"}, Isolation: mq.ReadCommitted})
	require.NoError(t, err)

	mails := map[string]string{}
	for r, err := range consumer.Records(ctx) {
		require.NoError(t, err)
		require.Zero(t, r.Partition)
		if string(r.Key) == "the end" {
			break
		}
		mails[string(r.Key)] += string(r.Value) + ";"
	}
	require.NoError(t, ctx.Err())
	return mails
}
