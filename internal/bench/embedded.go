package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/vivarium-go/vivarium/internal/base/wake"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/wal/vfs"
)

// embeddedRows measure what an embedded bus costs its host: one server on disk, and one queue with a receiver. An idle
// bus is left alone for settleDurs times Env.Dur, and then measured for idleDurs times Env.Dur.
func embeddedRows() []Row {
	return []Row{
		{
			Name: "embedded/first-job", Title: "from an empty directory to the first handled job", Unit: "ms",
			Lower: true, Subjects: []Subject{
				{Name: "vivarium", Role: Ours, Start: timeFirstJob(openOurBus)},
				{Name: "NATS", Role: Peer, Start: timeFirstJob(openJetStream)},
				{Name: "its syncs alone", Role: Ceiling, Start: timeSyncs},
			},
		},
		{
			Name: "embedded/idle-processor", Title: "an idle bus: processor time", Unit: "µs/s",
			Lower: true, Durs: settleDurs + idleDurs, Subjects: idleSubjects(processorMicros),
		},
		{
			Name: "embedded/idle-wakeups", Title: "an idle bus: voluntary context switches", Unit: "1/s",
			Lower: true, Durs: settleDurs + idleDurs, Subjects: idleSubjects(contextSwitches),
		},
	}
}

// openBus starts a bus on an empty directory, sends one job, and starts a receiver that calls handle.
type openBus func(ctx context.Context, env *Env, handle func()) (closeBus func() error, err error)

// handleFirstJob opens the bus and waits for its handler.
func (open openBus) handleFirstJob(ctx context.Context, env *Env) (closeBus func() error, err error) {
	handled := make(chan struct{}, 1)
	closeBus, err = open(ctx, env, func() { wake.Up(handled) })
	if err != nil {
		return nil, err
	}
	if !wake.Wait(ctx, handled) {
		return nil, errors.Join(ctx.Err(), closeBus())
	}
	return closeBus, nil
}

func timeFirstJob(open openBus) func(context.Context, *Env) (*Bench, error) {
	return func(_ context.Context, env *Env) (*Bench, error) {
		b := &Bench{}
		b.Run = func(ctx context.Context) (millis float64, err error) {
			began := time.Now()
			b.Close, err = open.handleFirstJob(ctx, env)
			return time.Since(began).Seconds() * 1000, err
		}
		return b, nil
	}
}

// Our bus makes these durable changes one after the other before its first job. README.md lists them.
const (
	startDirs    = 19
	startFiles   = 12 // two syncs each
	startAppends = 22
)

// timeSyncs measures the durable changes of a start without a bus, which shows how much of the start is disk time.
func timeSyncs(_ context.Context, env *Env) (*Bench, error) {
	dir, remove, err := env.TempDir()
	return &Bench{Close: remove, Run: func(context.Context) (float64, error) {
		began := time.Now()
		err := syncLikeAStart(dir)
		return time.Since(began).Seconds() * 1000, err
	}}, err
}

func syncLikeAStart(dir string) error {
	log, err := vfs.OS.OpenFile(filepath.Join(dir, "log"), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()

	var errs []error
	data := payload(recordBytes)
	for i := range startDirs {
		errs = append(errs, os.Mkdir(filepath.Join(dir, fmt.Sprint("dir-", i)), 0o700), vfs.SyncDir(vfs.OS, dir))
	}
	for i := range startFiles {
		errs = append(errs, vfs.WriteFile(vfs.OS, filepath.Join(dir, fmt.Sprint("file-", i)), data))
	}
	for i := range startAppends {
		_, err := log.WriteAt(data, int64(i*len(data)))
		errs = append(errs, err, log.Sync())
	}
	return errors.Join(errs...)
}

func openOurBus(ctx context.Context, env *Env, handle func()) (func() error, error) {
	dir, remove, err := env.TempDir()
	if err != nil {
		return nil, err
	}
	client, err := mq.Open(ctx, "file:"+dir)
	if err != nil {
		return nil, errors.Join(err, remove())
	}

	jobs, err := client.NewQueue(mq.JobQueue(mqTopic))
	if err != nil {
		return nil, errors.Join(err, client.Close(), remove())
	}
	if err := jobs.Send(ctx, &mq.Message{Value: payload(recordBytes)}); err != nil {
		return nil, errors.Join(err, client.Close(), remove())
	}

	ctx, stop := context.WithCancel(ctx)
	var receiver sync.WaitGroup
	var receiveErr error
	receiver.Go(func() {
		receiveErr = jobs.Receive(ctx, func(context.Context, *mq.Message) error {
			handle()
			return nil
		})
	})
	return func() error {
		stop()
		receiver.Wait()
		return errors.Join(receiveErr, client.Close(), remove())
	}, nil
}

func openJetStream(ctx context.Context, env *Env, handle func()) (func() error, error) {
	servers, err := startNATS(natsOf{servers: 1, inProcess: true, noPort: true, disk: true, workQueue: true})(ctx, env)
	if err != nil {
		return nil, err
	}
	bus := &natsBus{natsServers: servers.(*natsServers), value: payload(recordBytes)}
	bus.conn, bus.js, err = bus.connect()
	if err != nil {
		return nil, errors.Join(err, servers.Close())
	}

	consumer, err := bus.fill(ctx, 1)
	if err != nil {
		return nil, errors.Join(err, bus.Close())
	}
	receiver, err := consumer.Consume(func(m jetstream.Msg) {
		handle()
		_ = m.Ack() // the job would only come again
	})
	if err != nil {
		return nil, errors.Join(err, bus.Close())
	}
	return func() error {
		receiver.Stop()
		return bus.Close()
	}, nil
}
