package main

import "os"

// The second run on one directory does not get the first run's job again.
func Example() {
	dir, err := os.MkdirTemp("", "orders")
	check(err)
	defer os.RemoveAll(dir)
	check(os.Chdir(dir))

	main()
	main()
	// Output:
	// order 0: one tea
	// order 1: one tea
}
