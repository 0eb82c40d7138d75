package walcli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"text/tabwriter"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/mq"
)

// dirRow is a topic's directory or, with -partitions, a partition's.
type dirRow struct {
	Topic      string `json:"topic"`
	Partition  *int32 `json:"partition,omitempty"`
	Partitions int    `json:"partitions"`
	Packed     int    `json:"packed"`
	Bytes      int64  `json:"bytes"`
	Directory  string `json:"directory"`
}

// Dirs prints which topic each directory of the stopped brokers at and below some paths holds, and its size.
func Dirs(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	flags := cmdline.NewFlags("dirs")
	each := flags.Bool("partitions", false, "a line for each partition, not for each topic")
	asJSON := flags.Bool("json", false, "print a JSON array")
	paths, err := parsePaths(flags, "dirs [-partitions] [--json] DIR…", args, stderr)
	if err != nil {
		return err
	}
	r := &dataRepair{dataCheck: newDataCheck(ctx, nil, stdout)}
	for _, path := range paths {
		before := len(r.dirs)
		if err := r.find(filepath.Clean(path)); err != nil {
			return err
		}
		if !slices.ContainsFunc(r.dirs[before:], isBrokerDir) {
			return fmt.Errorf("there is no data directory of a broker at or below %s", path)
		}
	}
	rows := []dirRow{}
	for _, dir := range slices.DeleteFunc(r.dirs, func(dir string) bool { return !isBrokerDir(dir) }) {
		replicas, err := mq.ListDataDir(dir)
		if err != nil {
			return err
		}
		rows = appendDirRows(rows, replicas, *each)
	}
	if *asJSON {
		return json.NewEncoder(stdout).Encode(rows)
	}
	table := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "TOPIC\tPARTITIONS\tPACKED\tBYTES\tDIRECTORY")
	for _, row := range rows {
		name := cmp.Or(row.Topic, "(unknown)")
		if row.Partition != nil {
			name = fmt.Sprint(name, "-", *row.Partition)
		}
		fmt.Fprintf(table, "%s\t%d\t%d\t%d\t%s\n", name, row.Partitions, row.Packed, row.Bytes, row.Directory)
	}
	return table.Flush()
}

func appendDirRows(rows []dirRow, replicas []mq.StoredReplica, each bool) []dirRow {
	for _, r := range replicas {
		row := dirRow{Topic: r.Topic, Directory: filepath.Dir(r.Path)}
		if each {
			row.Partition, row.Directory = &r.Partition, r.Path
		}
		if len(rows) == 0 || rows[len(rows)-1].Directory != row.Directory {
			rows = append(rows, row)
		}
		last := &rows[len(rows)-1]
		last.Partitions, last.Bytes = last.Partitions+1, last.Bytes+r.Bytes
		if r.Packed {
			last.Packed++
		}
	}
	return rows
}
