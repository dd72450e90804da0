#!/usr/bin/env bash
greet() { timeout 10 head -n 1 </dev/tcp/greeter/9002; }

await hello greet
