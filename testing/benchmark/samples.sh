# Collects the results of several rounds for the scripts in this directory.
declare -A samples
sample_rows=()

add_sample() { # row, column, number
  [[ -n ${samples[$1]:-} ]] || sample_rows+=("$1")
  samples[$1]=known
  samples["$1|$2"]+="$3"$'\n'
}

sorted_samples() { printf %s "${samples["$1|$2"]}" | sort -g; } # row, column

median() { sorted_samples "$@" | awk '{ all[NR] = $1 } END { print all[int((NR + 1) / 2)] }'; } # row, column

ratios() { # row, column, other column; prints the ratio of each round, sorted
  paste <(printf %s "${samples["$1|$2"]}") <(printf %s "${samples["$1|$3"]}") | awk '{ printf "%.2f\n", $1 / $2 }' | sort -g
}
