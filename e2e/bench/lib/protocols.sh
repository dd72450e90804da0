# shellcheck shell=bash
# Benchmarks other upstream protocols (TLS and HTTP/2) and optional request processing features.

# measure_protocol tls|h2 DESCRIPTION
measure_protocol() {
  local round program peers=("haproxy-$1" "envoy-$1" "nginx-$1")
  sidecar_supports "ours-$1" || { skip "$2" "not supported by this sidecar: $SKIP_REASON"; return 0; }
  start_proxies "ours-$1" "${peers[@]}"
  for program in "ours-$1" "${peers[@]}"; do run_wrk "$program" 32 1; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "$2, round $round of $ROUNDS"
    for program in $(rotate "$round" "ours-$1" "${peers[@]}"); do
      run_wrk "$program" 32 "$LOAD_SECONDS"
      sample "$1 cpu" "${program%-*}" "$round" "$(divide "$CPU_US" "$REQUESTS")"
      sample "$1 rate" "${program%-*}" "$round" "$RATE"
      sample_large_bodies "$1 get" GET "$program" "${program%-*}" "$round"
    done
  done
}

# The baseline is the same sidecar without these features.
measure_features() {
  measure_feature_overhead features "access log, traceparent and rate limit"
  measure_feature_overhead routes "100 routes"
}

# measure_feature_overhead NAME DESCRIPTION: compares 1 KiB GETs with peers/sidecar-NAME.yaml and with
# sidecar.yaml.
measure_feature_overhead() {
  local round program name variant=ours-$1
  sidecar_supports "$variant" || { skip "$2" "not supported by this sidecar: $SKIP_REASON"; return 0; }
  start_proxies ours "$variant"
  for program in ours "$variant"; do run_wrk "$program" 32 1; done
  for ((round = 1; round <= ROUNDS; round++)); do
    say "1 KiB GET with and without $2, round $round of $ROUNDS"
    for program in $(rotate "$round" ours "$variant"); do
      name=plain
      [[ $program == ours ]] || name=ours
      run_wrk "$program" 32 "$LOAD_SECONDS"
      sample "$1 cpu" "$name" "$round" "$(divide "$CPU_US" "$REQUESTS")"
    done
  done
}
