package main

import (
	"fmt"
	"io"
	"path/filepath"
	"text/tabwriter"
	"time"
)

// listedFilesMax is how many files the report lists one by one. With more files, it lists only those that differ.
const listedFilesMax = 10

// print writes the table, and returns the checks that have failed.
func (r *result) print(w io.Writer, in *input) (differences []string) {
	differ := func(format string, args ...any) { differences = append(differences, fmt.Sprintf(format, args...)) }
	t := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	row := func(name string, format string, args ...any) {
		fmt.Fprintf(t, "%s\t%s\n", name, fmt.Sprintf(format, args...))
	}
	row("lines sent", "%d", r.sent)
	row("lines acknowledged", "%d", r.acked)
	row("distinct (file, line) consumed", "%d", r.tally.distinct)
	row("duplicates delivered", "%d (groups are at least once)", r.tally.duplicates)
	row("bytes", "%d", in.bytes)
	row("records/s", "%.0f (kills and restarts included)", float64(r.acked)/r.sending.Seconds())
	row("broker killed → first write acknowledged", "%v (broker %d; on a partition that it led: %v)", round(r.untilAnyAck), r.brokerKilled, round(r.untilFailoverAck))
	row("server killed → first write acknowledged", "%v (server %d)", round(r.untilZnodeWrite), r.serverKilled)
	row("restarted broker holds the same", "%s", yes(r.brokersDiff))
	row("restarted server holds the same", "%s", yes(r.serversDiff))
	fmt.Fprintln(t, "\t")
	fmt.Fprintln(t, "file\tlines\twords through the bus\twords in the file\t")
	through, direct := 0, 0
	for _, f := range in.files {
		got := r.tally.words[f.name]
		through += got
		direct += f.words
		mark := ""
		if got != f.words {
			mark = "differs"
			differ("%s: %d words came through the bus, the file has %d", f.name, got, f.words)
		}
		if mark != "" || len(in.files) <= listedFilesMax {
			fmt.Fprintf(t, "%s\t%d\t%d\t%d\t%s\n", short(f.name), len(f.lines), got, f.words, mark)
		}
	}
	fmt.Fprintf(t, "all %d files\t%d\t%d\t%d\t\n", len(in.files), in.lines, through, direct)
	_ = t.Flush() // fails only if nobody reads the output

	if r.sent != in.lines || r.acked != r.sent {
		differ("%d lines, %d sent, %d acknowledged", in.lines, r.sent, r.acked)
	}
	if r.tally.distinct != in.lines {
		differ("%d lines, %d distinct ones consumed", in.lines, r.tally.distinct)
	}
	if r.brokersDiff != "" {
		differ("brokers: %s", r.brokersDiff)
	}
	if r.serversDiff != "" {
		differ("servers: %s", r.serversDiff)
	}
	return differences
}

func yes(difference string) string {
	if difference == "" {
		return "yes"
	}
	return "NO"
}

func round(d time.Duration) time.Duration { return d.Round(100 * time.Microsecond) }

// short returns a file's name relative to the working directory.
func short(name string) string {
	here, err := filepath.Abs(".")
	if err != nil {
		return name
	}
	rel, err := filepath.Rel(here, name)
	if err != nil || len(rel) > len(name) {
		return name
	}
	return rel
}
