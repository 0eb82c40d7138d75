package walcli

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/litter"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Repair runs "vivarium repair". It finds the data directories of stopped brokers and ZooKeeper servers at and below
// the given paths, and lists their damage. With -apply it keeps the intact data and sets the damaged files aside.
// Packages mq and zk do the repairs.
func Repair(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	flags := cmdline.NewFlags("repair")
	apply := flags.Bool("apply", false, "keep all that is whole, give up the rest, and set the damaged files aside; without it nothing changes")
	recoverTopics := flags.Bool("recover-topics", false, "with -apply, for a cluster of one broker: bring back the topics that ZooKeeper has forgotten")
	asJSON := flags.Bool("json", false, "print a JSON array, with an object for each data directory")
	paths, err := parsePaths(flags, "repair [-apply [-recover-topics]] [--json] DIR…", args, stderr)
	if err != nil {
		return err
	}
	if *recoverTopics && !*apply {
		return fmt.Errorf("%w: -recover-topics needs -apply; without both, the command lists the forgotten topics", cmdline.ErrUsage)
	}

	r := &dataRepair{dataCheck: newDataCheck(ctx, paths, stdout), apply: *apply, recoverTopics: *recoverTopics, rows: []repairRow{}}
	if *asJSON {
		r.out = io.Discard
	}

	for _, path := range paths {
		before := len(r.dataDirs)
		if err := r.findDataDirs(filepath.Clean(path)); err != nil {
			return err
		}
		if len(r.dataDirs) == before && !r.isDataLogDir(filepath.Clean(path)) {
			return noDataDir(path)
		}
	}

	if r.recoverTopics && !slices.ContainsFunc(r.dataDirs, belongsToBroker) {
		return fmt.Errorf("-recover-topics needs the directory of a broker, and %s has none", strings.Join(paths, " "))
	}
	for _, dir := range r.dataDirs {
		if err = errors.Join(r.repair(dir), ctx.Err()); err != nil {
			break
		}
	}
	if err == nil {
		err = r.verdict(paths)
	}

	if *asJSON { // also after an error: earlier directories may have been repaired
		err = errors.Join(err, json.NewEncoder(stdout).Encode(r.rows))
	}
	return err
}

// verdict returns nil if no damage remains, and otherwise an error that tells the user what to do next.
func (r *dataRepair) verdict(paths []string) error {
	switch {
	case r.repairable > 0 && !r.apply:
		return fmt.Errorf("there is damage, and nothing was changed; to keep what is whole and give up the rest: vivarium repair -apply %s", strings.Join(paths, " "))
	case r.unrepairable > 0:
		return errors.New("there is damage that this command cannot repair; the report says what leads on")
	}
	for _, root := range r.enclosingDirs() {
		report, err := mq.RepairDataDir(r.ctx, root, false)
		if err == nil && len(report.Damage)+len(report.Left) > 0 { // an error means that the other members run, or are not brokers
			r.apply = false // this directory was only checked, and must not be printed as repaired
			r.print(root, report, nil)
			return fmt.Errorf("other directories of the same process are damaged: run vivarium repair -apply %s", root)
		}
	}
	return r.ctx.Err()
}

// membersFile lists the directories that a cluster's directory should have.
const membersFile = "members"

// memberName matches the name of a broker's or a server's directory inside the directory of a cluster or a node.
var memberName = regexp.MustCompile(`^(mq|zk)-\d+$`)

// enclosingDirs returns the directories of the clusters and nodes of which only some members were named.
func (r *dataRepair) enclosingDirs() (roots []string) {
	for _, dir := range r.dataDirs {
		root := filepath.Dir(dir)
		real, _ := filepath.EvalSymlinks(root) // after an error here, RepairDataDir fails too
		if memberName.MatchString(filepath.Base(dir)) && !r.visited[real] && !slices.Contains(roots, root) {
			roots = append(roots, root)
		}
	}
	return roots
}

// belongsToBroker reports whether a directory is a broker's. It may be empty or gone, if its cluster lists it as a
// member.
func belongsToBroker(dir string) bool {
	return isBrokerDir(dir) || slices.Contains(listedBrokers(filepath.Dir(dir)), dir)
}

// listedBrokers returns the directories of the brokers that a cluster's directory should have.
func listedBrokers(root string) (dirs []string) {
	data, _ := os.ReadFile(filepath.Join(root, membersFile)) // only a cluster has the file
	for name := range strings.FieldsSeq(string(data)) {
		if memberName.MatchString(name) && strings.HasPrefix(name, "mq-") {
			dirs = append(dirs, filepath.Join(root, name))
		}
	}
	return dirs
}

// parsePaths returns the arguments that are not flags, wherever they stand.
func parsePaths(flags *flag.FlagSet, synopsis string, args []string, stderr io.Writer) (paths []string, _ error) {
	var options []string
	for i, arg := range args {
		if arg == "--" {
			paths = append(paths, args[i+1:]...)
			break
		}
		if strings.HasPrefix(arg, "-") {
			options = append(options, arg)
		} else {
			paths = append(paths, arg)
		}
	}
	if err := cmdline.Parse(flags, options, stderr); err != nil || len(paths) > 0 {
		return paths, err
	}
	return nil, fmt.Errorf("%w: %s", cmdline.ErrUsage, synopsis)
}

// dataRepair is one run of the command repair.
type dataRepair struct {
	*dataCheck
	apply, recoverTopics     bool
	dataDirs                 []string // of brokers and servers
	repairable, unrepairable int      // lines of damage
	rows                     []repairRow
}

// repairRow is the report on one data directory, for --json.
type repairRow struct {
	Directory string   `json:"directory"`
	State     string   `json:"state"` // whole, damaged or repaired
	Damage    []string `json:"damage,omitempty"`
	Lost      []string `json:"lost,omitempty"`
	Left      []string `json:"unrepairable,omitempty"`
	Aside     string   `json:"aside,omitempty"`
	Advice    string   `json:"advice,omitempty"`
}

func isBrokerDir(dir string) bool {
	_, topicsErr := os.Stat(filepath.Join(dir, "topics"))
	return hasFile(dir, func(name string) bool { return name == "broker.json" || (name == "lock" && topicsErr == nil) })
}

// looksLikeServerDir reports whether dir is a ZooKeeper server's dataDir, even if some of its files are lost.
func looksLikeServerDir(dir string) bool {
	return hasFile(dir, func(name string) bool {
		return slices.ContainsFunc([]string{"epochs", "base.", "snapshot.", "damaged-", "repairing-"}, func(prefix string) bool {
			return strings.HasPrefix(name, prefix)
		})
	}) && (isWALDir(filepath.Join(dir, "log")) || hasFile(dir, func(name string) bool { return name == "myid" }))
}

// isDataLogDir reports whether a path is a candidate for a server's dataLogDir.
func (r *dataRepair) isDataLogDir(path string) bool {
	return slices.Contains(r.logDirs[serverID(path)], path) && len(r.logDirs[serverID(path)]) == 1
}

// findDataDirs collects the data directories at and below dir.
func (r *dataRepair) findDataDirs(dir string) error {
	real, err := filepath.EvalSymlinks(dir)
	if err != nil || r.visited[real] {
		return err
	}

	r.visited[real] = true
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}

	isDataDir := isBrokerDir(dir) || looksLikeServerDir(dir)
	if isDataDir {
		r.dataDirs = append(r.dataDirs, dir)
	}

	// The search below would miss a listed broker whose directory is empty or gone.
	r.dataDirs = append(r.dataDirs, slices.DeleteFunc(listedBrokers(dir), isBrokerDir)...)
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		isDataContent := isDataDir && (e.Name() == "topics" || e.Name() == "set-aside" || strings.HasPrefix(e.Name(), "aside-"))
		searchable := !isDataContent && !litter.Is(e.Name())
		if info, err := os.Stat(path); err == nil && info.IsDir() && searchable {
			if err := r.findDataDirs(path); err != nil {
				return err
			}
		}
	}
	return r.ctx.Err()
}

// noDataDir returns the error for a path that contains no data directory. The path may itself be inside a data
// directory.
func noDataDir(path string) error {
	abs, _ := filepath.Abs(path) // "" has no parents
	for dir := filepath.Dir(abs); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if isBrokerDir(dir) || looksLikeServerDir(dir) {
			return fmt.Errorf("%s is a part of the data directory %s: name that one", path, dir)
		}
	}
	return fmt.Errorf("%s holds no data directory of a broker or a ZooKeeper server", path)
}

func (r *dataRepair) repairBroker(dir string) (mq.DataDirRepair, error) {
	if r.recoverTopics {
		return mq.RecoverTopics(r.ctx, dir)
	}
	return mq.RepairDataDir(r.ctx, dir, r.apply)
}

// repair checks or repairs one data directory, which may belong to a broker, a ZooKeeper server or both.
func (r *dataRepair) repair(dir string) error {
	if belongsToBroker(dir) {
		report, err := r.repairBroker(dir)
		r.print(dir, report, err)
		if err == nil && report.Aside != "" {
			fmt.Fprintf(r.out, "  the original files and this report are in %s\n", report.Aside)
		}
		if err != nil || !looksLikeServerDir(dir) {
			return err
		}
	}

	report, err := zk.RepairDataDir(dir, r.dataLogDirOf(dir), r.apply)
	lines := mq.DataDirRepair{Damage: report.Damage, Lost: report.Lost}
	if err == nil && r.apply && len(report.Damage) > 0 { // some damage is left to the server
		var after zk.DataDirRepair
		if after, err = zk.RepairDataDir(dir, r.dataLogDirOf(dir), false); len(after.Damage) > 0 {
			lines = mq.DataDirRepair{Left: after.Damage}
		}
	}

	r.print(dir, lines, err)
	if err == nil && report.Advice != "" {
		r.rows[len(r.rows)-1].Advice = report.Advice
		fmt.Fprintf(r.out, "  %s\n", report.Advice)
	}
	return err
}

// print adds a directory's report to the output and to the totals.
func (r *dataRepair) print(dir string, report mq.DataDirRepair, failed error) {
	r.repairable += len(report.Damage)
	r.unrepairable += len(report.Left)
	state, lost := "damaged", "would be lost"
	switch {
	case len(report.Damage)+len(report.Left) == 0 && failed != nil:
		return
	case len(report.Damage)+len(report.Left) == 0:
		state, lost = "whole", "lost"
	case r.apply && failed == nil && len(report.Damage) > 0:
		state, lost = "repaired", "lost"
	}

	r.rows = append(r.rows, repairRow{Directory: dir, State: state, Damage: report.Damage, Lost: report.Lost, Left: report.Left, Aside: report.Aside})
	fmt.Fprintf(r.out, "%s: %s\n", dir, state)
	for _, part := range []struct {
		title string
		lines []string
	}{{"damage", report.Damage}, {lost, report.Lost}, {"cannot be repaired", report.Left}} {
		for _, line := range part.lines {
			fmt.Fprintf(r.out, "  %s: %s\n", part.title, line)
		}
	}
	if len(report.Damage) > 0 && len(report.Lost) == 0 && failed == nil {
		fmt.Fprintf(r.out, "  %s: nothing\n", lost)
	}
}
