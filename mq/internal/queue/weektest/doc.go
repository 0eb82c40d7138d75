// Package weektest takes a service with job queues through a bad week, on three nodes. It has only tests.
package weektest
