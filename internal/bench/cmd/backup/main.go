//go:build linux

// Command backup measures vivarium backup and vivarium restore beside cp of the same bytes, and prints a table:
//
//	cd internal/bench
//	go run ./cmd/backup -megabytes 5000          # records that do not compress; needs three times the space
//	go run ./cmd/backup -megabytes 5000 -text    # JSON
//
// One broker runs in a process of its own, and is read over loopback. cp copies that broker's directory. Every row ends
// with its bytes synced. The rows take turns, and each shows the median of its repetitions and its highest memory.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"
)

const recordBytes = 1000

func main() {
	if err := run(); err != nil {
		fmt.Fprintln(os.Stderr, "backup:", err)
		os.Exit(1)
	}
}

// row is a command that is measured.
type row struct {
	name   string
	args   []string
	remove []string // paths to delete after each repetition
	took   []time.Duration
	cpu    time.Duration // of all repetitions, without the broker's
	peakKB int64
}

func run() error {
	megabytes := flag.Int("megabytes", 200, "of records")
	text := flag.Bool("text", false, "records of JSON, instead of random letters")
	reps := flag.Int("reps", 3, "repetitions of each row")
	parent := flag.String("dir", os.TempDir(), "where data is written, in a directory that is removed at the end")
	program := flag.String("vivarium", "", "the program; empty: build it")
	flag.Parse()
	if *megabytes < 1 || *reps < 1 {
		return fmt.Errorf("-megabytes and -reps must be positive")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	dir, err := os.MkdirTemp(*parent, "vivarium-backup-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)
	at := func(name string) string { return filepath.Join(dir, name) }
	if *program == "" {
		*program = at("vivarium")
		if _, err := execute(ctx, "go", "-C", "../..", "build", "-o", *program, "./examples/vivarium"); err != nil {
			return err
		}
	}
	server := exec.CommandContext(ctx, *program, "up", "-servers", "1", "-brokers", "1", "-zk-port", "0", "-kafka-port", "0", "-data", at("data"))
	addr, err := start(server)
	if err != nil {
		return err
	}
	defer func() {
		_ = server.Process.Kill()
		_ = server.Wait()
	}()
	if err := fill(ctx, *program, addr, *megabytes, *text, at("payloads")); err != nil {
		return err
	}
	rows := []*row{
		{name: "cp, then sync", args: []string{"sh", "-c", `cp -r --reflink=never "$0" "$1" && sync -f "$1"`, at("data"), at("copy")}, remove: []string{at("copy")}},
		{name: "backup", args: []string{*program, "backup", "--bootstrap-server", addr, "--file", at("backup")}},
		{name: "backup --verify", args: []string{*program, "backup", "--verify", at("backup")}},
		{name: "restore", args: []string{*program, "restore", "--file", at("backup"), "--data", at("restored")}, remove: []string{at("restored"), at("backup")}},
	}
	for range *reps {
		for _, r := range rows {
			if err := r.measure(ctx); err != nil {
				return err
			}
		}
	}
	report(rows, *megabytes, server.Process.Pid)
	return nil
}

// execute runs a command, and returns what it has used.
func execute(ctx context.Context, args ...string) (*os.ProcessState, error) {
	cmd := exec.CommandContext(ctx, args[0], args[1:]...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("%s: %w: %s", strings.Join(args, " "), err, out)
	}
	return cmd.ProcessState, nil
}

// start starts vivarium up, and returns its broker's address.
func start(server *exec.Cmd) (string, error) {
	out, err := server.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := server.Start(); err != nil {
		return "", err
	}
	line, _ := bufio.NewReader(out).ReadString('\n')
	if m := regexp.MustCompile(`kafka=(\S+)`).FindStringSubmatch(line); m != nil {
		return m[1], nil
	}
	_ = server.Process.Kill()
	return "", fmt.Errorf("vivarium up has printed %q: %w", line, server.Wait())
}

// fill produces megabytes of records to a new topic. With text they are JSON lines, which it first writes to the file
// payloads.
func fill(ctx context.Context, program, addr string, megabytes int, text bool, payloads string) error {
	if _, err := execute(ctx, program, "topics", "--bootstrap-server", addr, "--create", "--topic", "records", "--partitions", "8"); err != nil {
		return err
	}
	content := []string{"--record-size", fmt.Sprint(recordBytes)}
	if text {
		var lines []byte
		rng := rand.New(rand.NewPCG(1, 1))
		for range 2000 { // more than a backup's frame holds, so that its compression finds no repeated record
			var line []byte
			for len(line) < recordBytes {
				line = fmt.Appendf(line, `{"order":%d,"customer":"c-%05d","state":"paid","cents":%d},`, rng.IntN(1e9), rng.IntN(1e5), rng.IntN(1e5))
			}
			lines = append(append(lines, line[:recordBytes]...), '\n')
		}
		if err := os.WriteFile(payloads, lines, 0o600); err != nil {
			return err
		}
		content = []string{"--payload-file", payloads}
	}
	_, err := execute(ctx, append([]string{
		program, "perf-producer", "--bootstrap-server", addr, "--topic", "records", "--throughput", "-1", "--num-records", fmt.Sprint(megabytes * 1e6 / recordBytes),
	}, content...)...)
	return err
}

func (r *row) measure(ctx context.Context) error {
	began := time.Now()
	used, err := execute(ctx, r.args...)
	if err != nil {
		return err
	}
	r.took = append(r.took, time.Since(began))
	r.cpu += used.UserTime() + used.SystemTime()
	r.peakKB = max(r.peakKB, int64(used.SysUsage().(*syscall.Rusage).Maxrss))
	for _, path := range r.remove {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	return nil
}

func (r *row) median() float64 { return slices.Sorted(slices.Values(r.took))[len(r.took)/2].Seconds() }

func report(rows []*row, megabytes, brokerPID int) {
	fmt.Printf("| %d MB | seconds | MB/s | of cp | CPU seconds of the command | peak memory, MB |\n|---|--:|--:|--:|--:|--:|\n", megabytes)
	for _, r := range rows {
		fmt.Printf("| %s | %.2f | %.0f | %.2f | %.2f | %d |\n",
			r.name, r.median(), float64(megabytes)/r.median(), rows[0].median()/r.median(), r.cpu.Seconds()/float64(len(r.took)), r.peakKB*1024/1e6)
	}
	status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", brokerPID))
	if m := regexp.MustCompile(`VmHWM:\s*(.*)`).FindSubmatch(status); m != nil {
		fmt.Printf("\nThe broker's peak memory, its filling included: %s\n", m[1])
	}
}
