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
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/examples/vivarium/internal/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// Repair lists the damage in the directories of stopped brokers and servers at and below some paths. With -apply it
// keeps what is whole.
func Repair(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	flags := cmdline.NewFlags("repair")
	apply := flags.Bool("apply", false, "keep all that is whole, give up the rest, and set the damaged files aside; without it nothing changes")
	asJSON := flags.Bool("json", false, "print a JSON array, with an object for each data directory")
	paths, err := parsePaths(flags, "repair [-apply] [--json] DIR…", args, stderr)
	if err != nil {
		return err
	}
	r := &dataRepair{dataCheck: newDataCheck(ctx, paths, stdout), apply: *apply, rows: []repairRow{}}
	if *asJSON {
		r.out = io.Discard
	}
	for _, path := range paths {
		before := len(r.dirs)
		if err := r.find(filepath.Clean(path)); err != nil {
			return err
		}
		if len(r.dirs) == before && !r.isLogDir(filepath.Clean(path)) {
			return noDataDir(path)
		}
	}
	for _, dir := range r.dirs {
		if err = errors.Join(r.repair(dir), ctx.Err()); err != nil {
			break
		}
	}
	if *asJSON { // also after an error: earlier directories may have been repaired
		err = errors.Join(err, json.NewEncoder(stdout).Encode(r.rows))
	}
	switch {
	case err != nil:
		return err
	case r.repairable > 0 && !r.apply:
		return fmt.Errorf("there is damage, and nothing was changed; to keep what is whole and give up the rest: vivarium repair -apply %s", strings.Join(paths, " "))
	case r.left > 0:
		return errors.New("there is damage that this command cannot repair")
	}
	return nil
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
	apply            bool
	dirs             []string // of brokers and servers
	repairable, left int      // lines of damage
	rows             []repairRow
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
	_, noTopics := os.Stat(filepath.Join(dir, "topics"))
	return hasFile(dir, func(name string) bool { return name == "broker.json" || name == "lock" && noTopics == nil })
}

// isDamagedServerDir is like isServerDir, but makes do with fewer files.
func isDamagedServerDir(dir string) bool {
	return hasFile(dir, func(name string) bool {
		return slices.ContainsFunc([]string{"epochs", "base.", "snapshot.", "damaged-", "repairing-"}, func(prefix string) bool {
			return strings.HasPrefix(name, prefix)
		})
	}) && (isLog(filepath.Join(dir, "log")) || hasFile(dir, func(name string) bool { return name == "myid" }))
}

// isLogDir reports whether a path is a candidate for a server's dataLogDir.
func (r *dataRepair) isLogDir(path string) bool {
	return slices.Contains(r.logDirs[serverID(path)], path) && len(r.logDirs[serverID(path)]) == 1
}

// find collects the data directories at and below dir.
func (r *dataRepair) find(dir string) error {
	real, err := filepath.EvalSymlinks(dir)
	if err != nil || r.entered[real] {
		return err
	}
	r.entered[real] = true
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	data := isBrokerDir(dir) || isDamagedServerDir(dir)
	if data {
		r.dirs = append(r.dirs, dir)
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		own := data && (e.Name() == "topics" || e.Name() == "set-aside" || strings.HasPrefix(e.Name(), "aside-"))
		if info, err := os.Stat(path); err == nil && info.IsDir() && !own && e.Name() != "lost+found" {
			if err := r.find(path); err != nil {
				return err
			}
		}
	}
	return r.ctx.Err()
}

// noDataDir returns the error for a path without a data directory, which may lie in one.
func noDataDir(path string) error {
	abs, _ := filepath.Abs(path) // "" has no parents
	for dir := filepath.Dir(abs); dir != filepath.Dir(dir); dir = filepath.Dir(dir) {
		if isBrokerDir(dir) || isDamagedServerDir(dir) {
			return fmt.Errorf("%s is a part of the data directory %s: name that one", path, dir)
		}
	}
	return fmt.Errorf("%s holds no data directory of a broker or a ZooKeeper server", path)
}

func (r *dataRepair) repair(dir string) error {
	if isBrokerDir(dir) {
		report, err := mq.RepairDataDir(r.ctx, dir, r.apply)
		r.print(dir, report, err)
		if err == nil && report.Aside != "" {
			fmt.Fprintf(r.out, "  the original files and this report are in %s\n", report.Aside)
		}
		if err != nil || !isDamagedServerDir(dir) {
			return err
		}
	}
	report, err := zk.RepairDataDir(dir, r.logDirOf(dir), r.apply)
	lines := mq.DataDirRepair{Damage: report.Damage, Lost: report.Lost}
	if err == nil && r.apply && len(report.Damage) > 0 { // some damage is left to the server
		var after zk.DataDirRepair
		if after, err = zk.RepairDataDir(dir, r.logDirOf(dir), false); len(after.Damage) > 0 {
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

func (r *dataRepair) print(dir string, report mq.DataDirRepair, failed error) {
	r.repairable, r.left = r.repairable+len(report.Damage), r.left+len(report.Left)
	state, lost := "damaged", "would be lost"
	switch {
	case len(report.Damage)+len(report.Left) == 0 && failed != nil:
		return
	case len(report.Damage)+len(report.Left) == 0:
		state = "whole"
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
