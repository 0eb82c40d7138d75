// Orders is the README's program. It queues a job in the directory "data", and handles one.
package main
