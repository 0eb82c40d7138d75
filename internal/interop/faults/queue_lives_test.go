package faults

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// The environment that makes this test binary one life of a program with a queue: "number directory".
const lifeChild = "VIVARIUM_INTEROP_QUEUE_LIFE"

// A program with a broker and its workers is killed and deployed, each time with other settings. Some of its jobs kill
// it too. Every job ends handled, or as a dead letter after its own failures or the kills that it caused.
func TestQueueThroughKillsAndDeploys(t *testing.T) {
	if args := os.Getenv(lifeChild); args != "" {
		liveAsChild(t, args)
		return
	}
	ends := 50
	if testing.Short() {
		ends = 5
	}
	t.Run("processes", func(t *testing.T) {
		dir := t.TempDir()
		runLives(t, ends, func(life int, l *jobLedger) { liveInProcess(t, dir, life, l) })
	})
	t.Run("power failures", func(t *testing.T) {
		disk := vfs.NewMem()
		runLives(t, ends, func(life int, l *jobLedger) { disk = liveInBubble(t, disk, life, l) })
	})
}

// The kinds of jobs. A job's name is "life.number.kind".
const (
	healthyJob = "healthy"
	flakyJob   = "flaky"   // fails at its first delivery
	failingJob = "failing" // always fails
	poisonJob  = "poison"  // ends the process
)

const (
	jobsPerLife = 12
	// The program's DeliveriesMax is this, or one more.
	deliveriesLeast = 2
	// A queue dead-letters a job at this crash.
	crashesMax = 7
	// From this life on the program sends nothing, and ends by itself when the queue is empty.
	lastLives = 1000
	// virtualPatience is the time that a life in a bubble may take. A suspect's waits add up to less than an hour.
	virtualPatience = 2 * time.Hour
)

func kindOf(job string) string { return job[strings.LastIndexByte(job, '.')+1:] }

// jobProgram is the program under test. It reports what it does as lines.
type jobProgram struct {
	life int
	say  func(format string, args ...any)
	// deploy ends when the program is to stop gracefully, and dead when it has been killed in a bubble.
	deploy, dead context.Context
}

func (p *jobProgram) config() mq.QueueConfig {
	r := rand.New(rand.NewPCG(uint64(p.life), 1))
	cfg := mq.QueueConfig{
		Name: "workers", Topic: "jobs", DeadLetters: "dead", RetryBackoff: 20 * time.Millisecond, DeliveriesMax: deliveriesLeast + r.IntN(2),
		Concurrency: 1 + r.IntN(6), Priorities: 1 + r.IntN(3), OrderByKey: r.IntN(2) == 0, InFlightMax: 10 * r.IntN(2), DeleteFinished: r.IntN(4) == 0,
		DuplicateWindow: time.Duration(r.IntN(2)) * time.Minute, LockDuration: time.Duration(30+r.IntN(30)) * time.Second,
	}
	if r.IntN(2) == 0 {
		cfg.Filter.Subjects = []string{"job.*", fmt.Sprint("release.", p.life)}
	}
	return cfg
}

func (p *jobProgram) run(dir string, disk vfs.FS) error {
	ctx := p.dead
	cluster, err := mq.StartCluster(ctx, mq.ClusterConfig{Brokers: 1, Servers: 1, DataDir: dir, FS: disk, Broker: mq.Config{NumPartitions: 2}})
	if err != nil {
		return err
	}
	defer cluster.Close()
	client, err := cluster.Connect(ctx)
	if err != nil {
		return err
	}
	defer client.Close()
	q, err := client.NewQueue(p.config())
	if err != nil {
		return err
	}
	if err := p.send(q); err != nil {
		return err
	}
	received := make(chan error, 1)
	go func() { received <- q.Receive(ctx, p.handle) }()
	if p.life >= lastLives {
		err = p.finish(client, q)
	} else {
		select {
		case <-p.deploy.Done():
		case err := <-received:
			return cmp.Or(err, ctx.Err())
		}
	}
	if p.life%2 == 0 {
		err = errors.Join(err, q.Shutdown(ctx))
	}
	_ = q.Close()
	if ended := <-received; !errors.Is(ended, mq.ErrClosed) {
		err = errors.Join(err, fmt.Errorf("the receiver has ended before its queue: %w", ended))
	}
	return errors.Join(err, client.Close(), cluster.Shutdown(ctx))
}

func (p *jobProgram) send(q *mq.Queue) error {
	if p.life >= lastLives {
		return nil
	}
	r := rand.New(rand.NewPCG(uint64(p.life), 2))
	var jobs []*mq.Message
	for i := range jobsPerLife {
		kind := []string{flakyJob, failingJob, healthyJob}[min(r.IntN(12), 2)]
		if i == 5 && p.life%10 == 1 {
			kind = poisonJob
		}
		name := fmt.Sprintf("%d.%d.%s", p.life, i, kind)
		jobs = append(jobs, &mq.Message{
			Value: []byte(name), ID: name, Key: []byte{byte(r.IntN(8))}, Subject: "job." + kind, Priority: r.IntN(p.config().Priorities),
			Delay: time.Duration(r.IntN(6)/5) * 50 * time.Millisecond,
		})
	}
	if err := q.Send(p.dead, jobs...); err != nil {
		return err
	}
	for _, m := range jobs {
		p.say("sent %s", m.Value)
	}
	return nil
}

func (p *jobProgram) handle(ctx context.Context, m *mq.Message) error {
	p.say("begun %s", m.Value)
	kind, takes := kindOf(string(m.Value)), time.After(5*time.Millisecond)
	if kind == poisonJob {
		p.say("kill %s", m.Value)
		takes = nil
	}
	select {
	case <-takes:
	case <-ctx.Done():
		p.say("stopped %s", m.Value)
		return errors.New("signal: killed")
	}
	if kind == failingJob || kind == flakyJob && m.Deliveries == 1 {
		p.say("failed %s", m.Value)
		return errors.New("no line")
	}
	p.say("handled %s", m.Value)
	return nil
}

// finish waits until the queue is empty, and reports the dead letters.
func (p *jobProgram) finish(client *mq.Client, q *mq.Queue) error {
	for patience := time.After(virtualPatience / 2); ; {
		info, err := q.Info(p.dead)
		if err != nil {
			return err
		}
		if info.Ready+info.Locked+info.Retrying+info.Blocked+info.Delayed+info.Dying == 0 {
			return p.report(client, info.Dead)
		}
		select {
		case <-time.After(10 * time.Second):
		case <-patience:
			return fmt.Errorf("the queue does not become empty: %+v", info)
		}
	}
}

func (p *jobProgram) report(client *mq.Client, letters int64) error {
	c, err := client.NewConsumer(mq.ConsumerConfig{Topics: []string{"dead"}})
	if err != nil {
		return err
	}
	defer c.Close()
	for r, err := range c.Records(p.dead) {
		if err != nil {
			return err
		}
		p.say("dead %s", r.Value)
		if letters--; letters <= 0 {
			break
		}
	}
	return nil
}

// jobLedger follows the lines of the program's lives, and decides when each ends.
type jobLedger struct {
	t    *testing.T
	jobs map[string]*jobRecord
	// Of the current life: how it is to end, and after how many more lines about handlers.
	ending lifeEnd
	left   int
}

type jobRecord struct {
	sent, handled, dead bool
	failures, kills     int
}

type lifeEnd int

const (
	goesOn lifeEnd = iota
	killed
	deployed
)

// note takes a line, and returns what to do to the program.
func (l *jobLedger) note(line string) lifeEnd {
	verb, name, _ := strings.Cut(line, " ")
	if l.jobs[name] == nil {
		l.jobs[name] = new(jobRecord)
	}
	switch j := l.jobs[name]; verb {
	case "sent":
		j.sent = true
		return goesOn
	case "dead":
		require.False(l.t, j.dead, "%s has two letters", name)
		j.dead = true
		return goesOn
	case "kill":
		j.kills++
		l.ending = killed
		return killed
	case "handled":
		j.handled = true
	case "failed":
		j.failures++
	}

	if l.left--; l.left != 0 {
		return goesOn
	}
	return l.ending
}

func runLives(t *testing.T, ends int, live func(life int, l *jobLedger)) {
	l, r := &jobLedger{t: t, jobs: map[string]*jobRecord{}}, rand.New(rand.NewPCG(1, 3))
	count := map[lifeEnd]int{}
	run := func(life int, ending lifeEnd, lines int) {
		l.ending, l.left = ending, lines
		live(life, l)
		count[l.ending]++
	}
	for life := 0; count[killed] < ends || count[deployed] < ends; life++ {
		ending := killed
		if count[killed] >= ends || count[deployed] < ends && r.IntN(3) > 0 {
			ending = deployed
		}
		run(life, ending, 1+r.IntN(2*jobsPerLife-4))
	}
	for life := lastLives; l.ending != goesOn; life++ {
		require.Less(t, life, lastLives+ends*4, "the program keeps crashing")
		run(life, goesOn, -1)
	}
	dead := map[string]int{}
	for name, j := range l.jobs {
		kind := kindOf(name)
		require.True(t, j.handled || j.dead || !j.sent, "%s is lost: %+v", name, j)
		require.LessOrEqual(t, j.kills, crashesMax, "%s has ended too many lives", name)
		if j.dead {
			dead[kind]++
			require.GreaterOrEqual(t, j.failures+j.kills, deliveriesLeast, "%s is given up too early: %+v", name, j)
		}
	}
	require.Positive(t, dead[poisonJob])
	t.Logf("%d jobs through %d kills and %d deploys; dead letters: %v", len(l.jobs), count[killed], count[deployed], dead)
}

// liveAsChild is the process of liveInProcess. It writes its lines to file descriptor 3, waits for a line on its
// standard input after each, and stops at the line "deploy". The last lives run in virtual time, because suspects wait
// for up to half an hour.
func liveAsChild(t *testing.T, args string) {
	number, dir, _ := strings.Cut(args, " ")
	life, err := strconv.Atoi(number)
	require.NoError(t, err)
	in := bufio.NewScanner(os.Stdin)
	out := os.NewFile(3, "lines")
	live := func(t *testing.T) {
		deploy, stop := context.WithCancel(t.Context())
		defer stop()
		var mu sync.Mutex
		program := jobProgram{life: life, deploy: deploy, dead: t.Context(), say: func(format string, args ...any) {
			mu.Lock()
			defer mu.Unlock()
			_, _ = fmt.Fprintf(out, format+"\n", args...)
			if !in.Scan() || in.Text() == "deploy" {
				stop()
			}
		}}
		require.NoError(t, program.run(dir, nil))
	}
	if life < lastLives {
		live(t)
		return
	}
	start := time.Now().Add(time.Duration(life-lastLives) * virtualPatience)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(start)) // a bubble's clock starts in the year 2000
		live(t)
	})
}

func liveInProcess(t *testing.T, dir string, life int, l *jobLedger) {
	self, err := os.Executable()
	require.NoError(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	out, childOut, err := os.Pipe()
	require.NoError(t, err)
	defer out.Close()
	var errs strings.Builder
	cmd := exec.CommandContext(ctx, self, "-test.run=^TestQueueThroughKillsAndDeploys$")
	cmd.Env = append(os.Environ(), fmt.Sprint(lifeChild, "=", life, " ", dir))
	cmd.Stdout = &errs
	cmd.Stderr = &errs
	cmd.ExtraFiles = []*os.File{childOut}
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	require.NoError(t, childOut.Close())
	for lines := bufio.NewScanner(out); lines.Scan(); {
		switch l.note(lines.Text()) {
		case killed:
			require.NoError(t, cmd.Process.Kill())
		case deployed:
			_, _ = io.WriteString(in, "deploy\n")
		default:
			_, _ = io.WriteString(in, "\n")
		}
	}
	if err = cmd.Wait(); l.ending != killed {
		require.NoError(t, err, "life %d: %s", life, &errs)
	}
	require.NoError(t, ctx.Err(), "life %d hangs: %s", life, &errs)
	require.True(t, err == nil || !cmd.ProcessState.Exited(), "life %d: %s", life, &errs)
}

// liveInBubble returns the disk that the life leaves.
func liveInBubble(t *testing.T, disk *vfs.Mem, life int, l *jobLedger) *vfs.Mem {
	next := disk
	synctest.Test(t, func(t *testing.T) {
		dead, kill := context.WithTimeout(t.Context(), virtualPatience)
		defer kill()
		deploy, stop := context.WithCancel(dead)
		defer stop()
		var mu sync.Mutex
		err := (&jobProgram{life: life, deploy: deploy, dead: dead, say: func(format string, args ...any) {
			mu.Lock()
			defer mu.Unlock()
			if next != disk {
				return
			}
			switch l.note(fmt.Sprintf(format, args...)) {
			case killed:
				next = disk.CrashClone(rand.New(rand.NewPCG(uint64(life), 4)))
				kill()
			case deployed:
				stop()
			}
		}}).run("/data", disk)
		mu.Lock()
		defer mu.Unlock()
		require.True(t, err == nil || next != disk, "life %d: %v", life, err)
	})
	return next
}
