// Package stats counts what a server does. Counting a request takes no lock and allocates nothing. Package report
// renders the results.
package stats
