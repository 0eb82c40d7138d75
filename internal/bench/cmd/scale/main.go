// Command scale measures how a cluster of three brokers on a disk bears many partitions, topics, znodes and megabytes, and prints a table for each:
//
//	cd internal/bench
//	go run ./cmd/scale                                        # a minute or two
//	go run ./cmd/scale -partitions 10,100 -topics 10,100 -idle 1s
//	go run ./cmd/scale -partitions 1000,10000 -topics 500,5000 -megabytes 500,5000 -profile .
//
// The table of -files has the floors for that of -partitions: the files of so many partitions, without a broker.
//
// The cluster runs in a process of its own, which is killed for the rows that say so and started again on the same data. A size
// that fails is marked in the table, its error is printed, and the command ends with status 1.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"runtime"
	"runtime/pprof"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/vivarium-go/vivarium/internal/bench"
)

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "scale:", err)
		os.Exit(1)
	}
}

// options are the flags that the measuring process is given as well.
type options struct {
	idle, each time.Duration
	profile    string
}

// figure is what the measuring process tells, a line each. Row -1: it has done what it was to do.
type figure struct {
	Row   int
	Value float64
	Err   string
}

func run() error {
	tables := []struct {
		list  string
		steps []string // the first names the table
		sizes []int
	}{
		{list: "10,100,1000", steps: []string{"partitions", "restart", "restart-grown"}},
		{list: "1000", steps: []string{"files"}},
		{list: "100,1000", steps: []string{"topics"}},
		{list: "1000,10000", steps: []string{"znodes"}},
		{list: "50,500", steps: []string{"megabytes"}},
	}
	for i, t := range tables {
		flag.StringVar(&tables[i].list, t.steps[0], t.list, "numbers of "+t.steps[0]+", separated by commas; empty: none")
	}
	dir := flag.String("dir", os.TempDir(), "where data is written, in a directory that is removed at the end")
	timeout := flag.Duration("timeout", 20*time.Minute, "bound of the whole run")
	var opt options
	flag.DurationVar(&opt.idle, "idle", 10*time.Second, "how long an idle cluster is watched")
	flag.DurationVar(&opt.each, "each", 2*time.Minute, "bound of one figure")
	flag.StringVar(&opt.profile, "profile", "", "existing directory for a CPU profile of each measuring process")
	child := flag.String("measure", "", "internal: a step")
	size := flag.Int("size", 0, "internal")
	flag.Parse()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, *timeout)
	defer cancel()
	if *child != "" {
		return measure(ctx, *child, *dir, *size, opt)
	}
	for i, t := range tables {
		var err error
		if tables[i].sizes, err = parseSizes("-"+t.steps[0], t.list); err != nil {
			return err
		}
	}
	data, err := os.MkdirTemp(*dir, "vivarium-scale-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(data)
	meter := bench.NewMeter()
	p := &parent{dir: data, opt: opt, figures: map[int][]float64{}}
	for _, t := range tables {
		for _, n := range t.sizes {
			p.size(ctx, n, t.steps...)
		}
		if len(t.sizes) > 0 {
			fmt.Println(bench.ScaleTable(t.steps[0], t.sizes, p.figures))
		}
	}
	fmt.Printf("%d cores, %s; other processes used %.1f cores meanwhile.\n", runtime.NumCPU(), runtime.Version(), meter.OtherCores())
	return errors.Join(p.failed...)
}

func parseSizes(name, list string) ([]int, error) {
	var sizes []int
	for s := range strings.SplitSeq(list, ",") {
		if s == "" {
			continue
		}
		n, err := strconv.Atoi(s)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("%s: %q is no size", name, s)
		}
		sizes = append(sizes, n)
	}
	return sizes, nil
}

// parent collects figures from the processes that it starts.
type parent struct {
	dir     string
	opt     options
	figures map[int][]float64
	failed  []error
}

// size takes the figures of one size, by one process after the other on the same data. Each is killed when it has told its own.
func (p *parent) size(ctx context.Context, n int, steps ...string) {
	for i, row := range bench.ScaleRows {
		if row.Of == steps[0] {
			p.figures[i] = append(p.figures[i], math.NaN())
		}
	}
	dir := filepath.Join(p.dir, fmt.Sprintf("%s-%d", steps[0], n))
	defer os.RemoveAll(dir)
	for _, step := range steps {
		if err := p.step(ctx, dir, step, n); err != nil {
			p.failed = append(p.failed, fmt.Errorf("%d %s: %w", n, step, err))
			return
		}
	}
}

func (p *parent) step(ctx context.Context, dir, step string, n int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, self, "-measure", step, "-size", strconv.Itoa(n), "-dir", dir,
		"-idle", p.opt.idle.String(), "-each", p.opt.each.String(), "-profile", p.opt.profile)
	cmd.Stderr = os.Stderr
	out, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	defer func() { _ = cmd.Wait() }()
	defer func() { _ = cmd.Process.Kill() }()
	lines := json.NewDecoder(bufio.NewReader(out))
	for {
		var f figure
		if err := lines.Decode(&f); err != nil {
			return fmt.Errorf("the measuring process has ended: %w", err)
		}
		switch {
		case f.Err != "":
			p.failed = append(p.failed, fmt.Errorf("%d: %s: %s", n, bench.ScaleRows[f.Row].Name, f.Err))
		case f.Row < 0:
			return nil
		default:
			row := p.figures[f.Row]
			row[len(row)-1] = f.Value
		}
	}
}

// measure is the measuring process. It waits to be killed.
func measure(ctx context.Context, step, dir string, size int, opt options) error {
	begin := time.Now()
	out := json.NewEncoder(os.Stdout)
	s := &bench.Scaling{Dir: dir, Size: size, Idle: opt.idle, Each: opt.each, Tell: func(row int, value float64, err error) {
		f := figure{Row: row, Value: value}
		if err != nil {
			f.Value, f.Err = 0, err.Error()
		}
		_ = out.Encode(f)
	}}
	stop := func() {}
	defer func() { stop() }()
	if opt.profile != "" {
		f, err := os.Create(filepath.Join(opt.profile, fmt.Sprintf("%s-%d.pprof", step, size)))
		if err != nil {
			return err
		}
		if err := pprof.StartCPUProfile(f); err != nil {
			return err
		}
		stop = sync.OnceFunc(func() { pprof.StopCPUProfile(); _ = f.Close() })
	}
	if err := take(ctx, s, step, begin); err != nil {
		return err
	}
	stop()
	if err := out.Encode(figure{Row: -1}); err != nil {
		return err
	}
	<-ctx.Done()
	return nil
}

// take takes the figures of one step, in a process that started at begin.
func take(ctx context.Context, s *bench.Scaling, step string, begin time.Time) error {
	switch step {
	case "megabytes":
		s.Megabytes(ctx)
		return nil
	case "files":
		s.Files(ctx)
		return nil
	}
	start, cancel := context.WithTimeout(ctx, s.Each)
	defer cancel()
	if err := s.Start(start); err != nil {
		return err
	}
	switch step {
	case "partitions":
		return s.Partitions(ctx)
	case "znodes":
		return s.Znodes(ctx)
	case "restart":
		err := s.AwaitServing(start, 1)
		s.Tell(bench.RowRestart, time.Since(begin).Seconds(), err)
		return s.Grow(ctx)
	case "restart-grown":
		err := s.AwaitServing(start, 2)
		s.Tell(bench.RowRestartGrown, time.Since(begin).Seconds(), err)
	default:
		s.Topics(ctx)
	}
	return nil
}
