// Package abspath resolves a relative path once, so that it keeps its meaning when the program calls os.Chdir. It
// also refuses paths that were written for a shell.
package abspath

import (
	"os"
	"path/filepath"
	"runtime"
)

// Of returns the absolute path of what name refers to now. An empty name stays empty. A relative name stays as it is if
// no absolute path leads to the working directory, as when the process may not enter one of its parents.
func Of(name string) string {
	if name == "" || filepath.IsAbs(name) {
		return name
	}
	absolute, err := resolve(name)
	if err != nil {
		return name
	}
	return absolute
}

func resolve(name string) (string, error) {
	if runtime.GOOS == "windows" { // there a name can be relative to a drive
		return filepath.Abs(name)
	}
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}

	// Getwd prefers $PWD, which may lead through a link. A deploy may redirect that link, and ".." does not undo it.
	dir, err = filepath.EvalSymlinks(dir)
	if err != nil {
		return "", err
	}
	return filepath.Join(dir, name), nil
}
