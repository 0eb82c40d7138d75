package maven

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

// ErrUnavailable is returned when this machine lacks Java or Maven. A failed fetch is another error.
var ErrUnavailable = errors.New("unavailable")

// fetchTimeout bounds one run of Maven.
const fetchTimeout = 5 * time.Minute

// KafkaPOM returns a POM that depends on a release of Apache Kafka's broker.
func KafkaPOM(release string) string {
	return `<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>
<groupId>interop</groupId><artifactId>kafka</artifactId><version>1</version><packaging>pom</packaging><dependencies>
<dependency><groupId>org.apache.kafka</groupId><artifactId>kafka_2.13</artifactId><version>` + release + `</version></dependency>
<dependency><groupId>org.slf4j</groupId><artifactId>slf4j-simple</artifactId><version>1.7.30</version></dependency>
</dependencies></project>`
}

// Cached returns the directory with the jars of that name, and false if Jars has yet to fetch them or Java is missing.
func Cached(name string) (string, bool) {
	dir, err := cacheDir(name)
	if err != nil {
		return "", false
	}
	_, err = os.Stat(filepath.Join(dir, "complete"))
	return filepath.Join(dir, "jars"), err == nil
}

// cacheDir returns the directory for name in the cache. It fails if Java is missing, since the jars need Java.
func cacheDir(name string) (string, error) {
	if _, err := exec.LookPath("java"); err != nil {
		return "", fmt.Errorf("%s is %w: %w", name, ErrUnavailable, err)
	}
	cache, err := os.UserCacheDir()
	return filepath.Join(cache, "vivarium-interop", name), err
}

// Jars returns a directory with the jars that a POM depends on. name is their place in the cache.
func Jars(ctx context.Context, name, pom string) (string, error) {
	if jars, ok := Cached(name); ok {
		return jars, nil
	}
	dir, err := cacheDir(name)
	if err != nil {
		return "", err
	}

	if _, err := exec.LookPath("mvn"); err != nil {
		return "", fmt.Errorf("%s is %w: %w", name, ErrUnavailable, err)
	}

	jars := filepath.Join(dir, "jars")
	file := filepath.Join(dir, "pom.xml")
	complete := filepath.Join(dir, "complete")
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return "", err
	}
	if err := os.WriteFile(file, []byte(pom), 0o644); err != nil {
		return "", err
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "mvn", "-q", "-B", "-f", file, "dependency:copy-dependencies", "-DoutputDirectory="+jars)
	if out, err := cmd.CombinedOutput(); err != nil {
		return "", fmt.Errorf("maven cannot fetch %s: %w: %.500s", name, err, out)
	}
	return jars, os.WriteFile(complete, nil, 0o644)
}
