package harness

import (
	"context"
	"encoding/xml"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// JUnit runs tests of others in which a server is a process of ours, but for the methods that the regular expression without matches.
type JUnit struct{ Server, Classpath, Without string }

// Run has one JVM run the classes. Those tests must fail of which fail says why, and
// no others.
func (u *JUnit) Run(t *testing.T, options, classes []string, fail map[string]string) {
	t.Helper()
	dir := t.TempDir()
	ctx, cancel := context.WithTimeout(t.Context(), 15*time.Minute)
	defer cancel()
	args := append(slices.Clone(options), "-Dserver="+u.Server, "-Dserver.log="+filepath.Join(dir, "log"), "-Dbuild.test.dir="+filepath.Join(dir, "data"),
		"-cp", u.Classpath, "org.junit.platform.console.ConsoleLauncher", "execute", "--details=none", "--reports-dir="+dir)
	if u.Without != "" {
		args = append(args, "--exclude-methodname="+u.Without)
	}
	for _, class := range classes {
		args = append(args, "--select-class="+class)
	}
	out, runErr := exec.CommandContext(ctx, "java", args...).CombinedOutput()
	ran, failed := junitReport(t, dir, out)
	t.Logf("%d tests, %d fail", ran, len(failed))
	require.Equal(t, len(failed) == 0, runErr == nil, "%s", out)
	for name, why := range failed {
		if fail[name] == "" {
			t.Errorf("%s: %s", name, why)
		}
	}
	for name := range fail {
		class, _, _ := strings.Cut(name, ".")
		if slices.ContainsFunc(classes, func(c string) bool { return strings.HasSuffix(c, "."+class) }) {
			if _, fails := failed[name]; !fails {
				t.Errorf("%s does not fail any more", name)
			}
		}
	}
}

// junitReport returns how many tests ran, and what those say that failed, by
// Class.method.
func junitReport(t *testing.T, dir string, out []byte) (ran int, failed map[string]string) {
	t.Helper()
	text, err := os.ReadFile(filepath.Join(dir, "TEST-junit-jupiter.xml"))
	require.NoError(t, err, "%s", out)
	var report struct {
		Tests []struct {
			Class   string  `xml:"classname,attr"`
			Name    string  `xml:"name,attr"`
			Failure *string `xml:"failure"`
			Error   *string `xml:"error"`
		} `xml:"testcase"`
	}
	require.NoError(t, xml.Unmarshal(text, &report))
	failed = make(map[string]string)
	for _, c := range report.Tests {
		method, _, _ := strings.Cut(c.Name, "(")
		for _, why := range []*string{c.Failure, c.Error} {
			if why != nil {
				failed[c.Class[strings.LastIndexByte(c.Class, '.')+1:]+"."+method] = *why
			}
		}
	}
	require.NotEmpty(t, report.Tests, "%s", out)
	return len(report.Tests), failed
}
