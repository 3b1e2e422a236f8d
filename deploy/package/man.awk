# Turns the output of `muster COMMAND --help` into a man page.
# Variables: name (muster-service-ls), summary, version, date, related (names of other pages, with spaces).

function escaped(text) {
    gsub(/\\/, "\\\\e", text)
    gsub(/-/, "\\\\-", text)
    return text ~ /^[.']/ ? "\\&" text : text
}

function section(title) {
    end_block()
    print ".SH \"" toupper(title) "\""
    current = title
    is_first = 1
}

function end_block() {
    if (in_block) print ".fi\n.RE"
    in_block = 0
}

function paragraph(macro) {
    if (after_blank && !is_first) print macro
    after_blank = is_first = 0
}

BEGIN {
    printf ".TH \"%s\" 1 \"%s\" \"muster %s\" \"Muster\"\n.nh\n.ad l\n", toupper(name), date, version
    print ".SH NAME\n" escaped(name) " \\- " escaped(summary)
}

{ sub(/ +$/, ""); text = $0; sub(/^ +/, "", text) }

text == "" { after_blank = 1; next }

# The description comes before the usage in the help, and after it in a man page.
!current && !/^Usage: / {
    if (after_blank) description = description ".PP\n"
    description = description (/^ / ? ".br\n" : "") escaped($0) "\n"
    after_blank = 0
    next
}

/^Usage: / {
    section("Synopsis")
    print escaped(substr($0, 8))
    in_usage = 1
    after_blank = 0
    next
}

in_usage && !after_blank { print ".br\n" escaped(text); next }

in_usage { in_usage = 0; section("Description"); printf "%s", description }

after_blank && /^[A-Z][A-Za-z ,]*:$/ && length($0) < 50 { section(substr($0, 1, length($0) - 1)); after_blank = 0; in_item = 0; next }

current ~ /[Cc]ommands$/ && /^  [a-z]/ {
    sub(/^[^ ]+ +/, "", text)
    print ".TP\n.B " escaped($1) "\n" escaped(text)
    in_item = 1
    next
}

# A flag or an argument. Its text follows after two spaces, or on the next lines.
/^(  |      )-[-A-Za-z]|^  [<[]/ && !in_block {
    rest = ""
    if (match(text, /  +/)) { rest = substr(text, RSTART + RLENGTH); text = substr(text, 1, RSTART - 1) }
    print ".TP\n\\fB" escaped(text) "\\fR"
    if (rest != "") print escaped(rest)
    in_item = 1
    after_blank = is_first = 0
    next
}

in_item && /^   / {
    # In a list of values, an indented line continues its entry. Elsewhere it is a row of a table.
    in_list = text ~ /^- / || (in_list && !after_blank)
    paragraph(".IP")
    if (text ~ /^(- |\[)/ || (!in_list && /^           /)) print ".br"
    print escaped(text)
    next
}

# Examples keep their lines.
/^ / {
    paragraph(".PP")
    if (!in_block) print ".RS 2\n.nf"
    in_block = 1
    print escaped(substr($0, 3))
    next
}

{ end_block(); in_item = 0; paragraph(".PP"); print escaped($0) }

END {
    count = split(related, pages, " ")
    if (count) section("See also")
    for (at = 1; at <= count; at++) print ".BR " escaped(pages[at]) " (1)" (at < count ? "," : "")
}
