package walcli

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/internal/base/escape"
	"github.com/vivarium-go/vivarium/internal/cli/cmdline"
	"github.com/vivarium-go/vivarium/mq"
	"github.com/vivarium-go/vivarium/zk"
)

// checkOnly is the value of RepairDataDir's argument apply that changes nothing.
const checkOnly = false

// Repair runs "vivarium repair". It finds the data directories of stopped brokers and ZooKeeper servers at and below
// the given paths, and lists their damage. With -apply it keeps the intact data and sets the damaged files aside.
// Packages mq and zk do the repairs.
func Repair(ctx context.Context, args []string, stdout, stderr io.Writer) error {
	flags := cmdline.NewFlags("repair")
	apply := flags.Bool("apply", false, "keep all intact data, drop the rest, and set the damaged files aside; without it nothing changes")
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
		found, err := r.search(path)
		if err != nil {
			return err
		}
		if !found {
			return noDataDir(path)
		}
	}

	if r.recoverTopics && !slices.ContainsFunc(r.dataDirs, belongsToBroker) {
		return fmt.Errorf("-recover-topics needs the directory of a broker, and %s has none", strings.Join(paths, " "))
	}
	err = r.repairAll(paths)
	if *asJSON { // also after an error: earlier directories may have been repaired
		err = errors.Join(err, json.NewEncoder(stdout).Encode(r.rows))
	}
	return err
}

// repairAll checks or repairs the data directories, up to the first failure.
func (r *dataRepair) repairAll(paths []string) error {
	for _, dir := range r.dataDirs {
		if err := errors.Join(r.repair(dir), r.ctx.Err()); err != nil {
			return err
		}
	}
	return r.verdict(paths)
}

// verdict returns nil if no damage remains, and otherwise an error that tells the user what to do next.
func (r *dataRepair) verdict(paths []string) error {
	switch {
	case r.repairable > 0 && !r.apply:
		var words []string
		for _, path := range paths {
			words = append(words, escape.ShellWord(path))
		}
		return fmt.Errorf("there is damage, and nothing was changed; to keep the intact data and drop the rest: vivarium repair -apply %s", strings.Join(words, " "))
	case r.unrepairable > 0:
		return errors.New("there is damage that this command cannot repair; the report says what to do next")
	}
	// The user may have named only some members of a cluster or node. Check the whole before reporting success.
	for _, root := range r.enclosingDirs() {
		report, err := mq.RepairDataDir(r.ctx, root, checkOnly)
		if err != nil {
			continue // the other members run, or are not brokers
		}
		if len(report.Damage)+len(report.Left) > 0 {
			r.apply = false // this directory was only checked, and must not be printed as repaired
			r.print(root, report, nil)
			return fmt.Errorf("other directories of the same process are damaged: run vivarium repair -apply %s", escape.ShellWord(root))
		}
	}
	return r.ctx.Err()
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
	if err := cmdline.Parse(flags, options, stderr); err != nil {
		return paths, err
	}
	if len(paths) == 0 {
		return nil, fmt.Errorf("%w: %s", cmdline.ErrUsage, synopsis)
	}
	return paths, nil
}

// dataRepair is one run of the command repair.
type dataRepair struct {
	*dataCheck
	apply, recoverTopics     bool
	dataDirs                 []string // of brokers and servers
	repairable, unrepairable int      // the numbers of lines in the reports' Damage and Left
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
	Notes     []string `json:"notes,omitempty"`
	Advice    string   `json:"advice,omitempty"`
}

// repair checks or repairs one data directory, which may belong to a broker, a ZooKeeper server or both.
func (r *dataRepair) repair(dir string) error {
	if belongsToBroker(dir) {
		if err := r.repairBroker(dir); err != nil {
			return err
		}
		if !looksLikeServerDir(dir) {
			return nil
		}
	}
	return r.repairServer(dir)
}

func (r *dataRepair) repairBroker(dir string) (err error) {
	var report mq.DataDirRepair
	if r.recoverTopics {
		report, err = mq.RecoverTopics(r.ctx, dir)
	} else {
		report, err = mq.RepairDataDir(r.ctx, dir, r.apply)
	}

	r.print(dir, report, err)
	if err != nil {
		return err
	}
	if report.Aside != "" {
		fmt.Fprintf(r.out, "  the original files and this report are in %s\n", report.Aside)
	}
	return nil
}

func (r *dataRepair) repairServer(dir string) error {
	report, err := zk.RepairDataDir(dir, r.dataLogDirOf(dir), r.apply)
	lines := mq.DataDirRepair{Damage: report.Damage, Lost: report.Lost} // the form that print takes

	// Some damage is left for the server to handle. A second look shows it, so that it is not printed as repaired.
	attempted := err == nil && r.apply && len(report.Damage) > 0
	if attempted {
		var after zk.DataDirRepair
		after, err = zk.RepairDataDir(dir, r.dataLogDirOf(dir), checkOnly)
		if len(after.Damage) > 0 {
			lines = mq.DataDirRepair{Left: after.Damage}
		}
	}

	r.print(dir, lines, err)
	if err != nil {
		return err
	}
	if report.Advice != "" {
		r.rows[len(r.rows)-1].Advice = report.Advice
		fmt.Fprintf(r.out, "  %s\n", report.Advice)
	}
	return nil
}

// print adds a directory's report to the output and to the totals. In the report, Damage is what a repair mends, Lost
// is what that costs, and Left is the damage that it cannot mend. failed is the error of the check or repair.
func (r *dataRepair) print(dir string, report mq.DataDirRepair, failed error) {
	r.repairable += len(report.Damage)
	r.unrepairable += len(report.Left)
	noDamageFound := len(report.Damage)+len(report.Left) == 0
	if noDamageFound && failed != nil { // a failed check does not show that the directory is whole
		return
	}
	state, lostTitle := "damaged", "would be lost"
	switch {
	case noDamageFound:
		state, lostTitle = "whole", "lost"
	case r.apply && failed == nil && len(report.Damage) > 0:
		state, lostTitle = "repaired", "lost"
	}

	r.rows = append(r.rows, repairRow{
		Directory: dir, State: state, Damage: report.Damage, Lost: report.Lost, Left: report.Left, Aside: report.Aside, Notes: report.Notes,
	})
	fmt.Fprintf(r.out, "%s: %s\n", dir, state)
	list := func(title string, lines []string) {
		for _, line := range lines {
			fmt.Fprintf(r.out, "  %s: %s\n", title, line)
		}
	}
	list("note", report.Notes)
	list("damage", report.Damage)
	list(lostTitle, report.Lost)
	list("cannot be repaired", report.Left)
	if len(report.Damage) > 0 && len(report.Lost) == 0 && failed == nil {
		fmt.Fprintf(r.out, "  %s: nothing\n", lostTitle)
	}
}
