package walcli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/internal/storage/clusterdir"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// A broker stores a partition in topics/TOPICID/PARTITION, so the directory names do not tell an operator which topic
// takes the space. This file implements "vivarium dirs", which does.

// dirRow is a topic's directory or, with -partitions, a partition's.
type dirRow struct {
	Topic      string `json:"topic"`
	Partition  *int32 `json:"partition,omitempty"`
	Partitions int    `json:"partitions"`
	Packed     int    `json:"packed"` // how many of the partitions are in the broker's journal of small partitions
	Bytes      int64  `json:"bytes"`
	Directory  string `json:"directory"`
}

// Dirs prints which topic each directory of the stopped brokers at and below some paths holds, and its size.
func Dirs(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	flags := cmdline.NewFlags("dirs")
	perPartition := flags.Bool("partitions", false, "a line for each partition, not for each topic")
	asJSON := flags.Bool("json", false, "print a JSON array")
	paths, err := parsePaths(flags, "dirs [-partitions] [--json] DIR…", args, stderr)
	if err != nil {
		return err
	}

	// Nothing is repaired here: dataRepair is used for its search for data directories.
	r := &dataRepair{dataCheck: newDataCheck(ctx, paths, stdout)}
	for _, path := range paths {
		found, err := r.search(path)
		if err != nil {
			return err
		}
		if !found {
			return fmt.Errorf("there is no data directory of a broker at or below %s", path)
		}
	}

	if !slices.ContainsFunc(r.dataDirs, isBrokerDir) {
		return fmt.Errorf("there is no data directory of a broker at or below %s", strings.Join(paths, " "))
	}
	var replicas []mq.StoredReplica
	for _, dir := range r.dataDirs {
		if isBrokerDir(dir) {
			if err := NotePendingReplay(ctx, dir, stderr); err != nil {
				return err
			}
			found, err := mq.ListDataDir(dir)
			if err != nil {
				return err
			}
			replicas = append(replicas, found...)
		}
	}

	r.nameTopics(replicas, stderr)
	rows := dirRows(replicas, *perPartition)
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

// topicZnode matches the path of a topic's znode, below any chroot.
var topicZnode = regexp.MustCompile(`/brokers/topics/([\w.-]+)$`)

// nameTopics fills in the topic names that a broker's files lack, from the znodes of stopped ZooKeeper servers.
func (r *dataRepair) nameTopics(replicas []mq.StoredReplica, stderr io.Writer) {
	unnamed := func(p mq.StoredReplica) bool { return p.Topic == "" }
	var failed []error
	for _, dir := range r.serverDirs() {
		if !slices.ContainsFunc(replicas, unnamed) {
			break
		}
		names := map[string]string{}
		err := zk.ReadDataDir(dir, r.dataLogDirOf(dir), func(path string, data []byte) {
			var topic struct {
				ID string `json:"topic_id"`
			}
			if m := topicZnode.FindStringSubmatch(path); m != nil && json.Unmarshal(data, &topic) == nil {
				names[topic.ID] = m[1]
			}
		})
		if err != nil {
			failed = append(failed, err)
		}
		for i, p := range replicas {
			topicID := filepath.Base(filepath.Dir(p.Path))
			replicas[i].Topic = cmp.Or(p.Topic, names[topicID])
		}
	}

	if slices.ContainsFunc(replicas, unnamed) {
		for _, err := range failed {
			fmt.Fprintln(stderr, "vivarium dirs:", err)
		}
		fmt.Fprintln(stderr, "vivarium dirs: some topics are deleted, or only ZooKeeper has their names: add the directory of a stopped server, or find their ids with vivarium topics --describe")
	}
}

// serverDirs returns the ZooKeeper data directories that were found, and those named zk-ID beside the brokers'
// directories.
func (r *dataRepair) serverDirs() (dirs []string) {
	for _, dir := range r.dataDirs {
		if !isBrokerDir(dir) {
			dirs = append(dirs, dir)
			continue
		}
		// The second root is that of the split layout (package clusterdir).
		for _, root := range []string{filepath.Join(dir, ".."), filepath.Join(dir, "..", "..", "zk")} {
			entries, _ := os.ReadDir(root) // it need not exist
			for _, e := range entries {
				if beside := filepath.Join(root, e.Name()); clusterdir.Server.Matches(e.Name()) && looksLikeServerDir(beside) {
					dirs = append(dirs, beside)
				}
			}
		}
	}
	slices.Sort(dirs)
	return slices.Compact(dirs)
}

// dirRows sums up the replicas by directory. The replicas of one topic's directory must be adjacent.
func dirRows(replicas []mq.StoredReplica, perPartition bool) []dirRow {
	rows := []dirRow{}
	for _, r := range replicas {
		row := dirRow{Topic: r.Topic, Directory: filepath.Dir(r.Path)}
		if perPartition {
			row.Partition = &r.Partition
			row.Directory = r.Path
		}
		if len(rows) == 0 || rows[len(rows)-1].Directory != row.Directory {
			rows = append(rows, row)
		}
		last := &rows[len(rows)-1]
		last.Partitions++
		last.Bytes += r.Bytes
		if r.Packed {
			last.Packed++
		}
	}
	return rows
}
